//! Raises the CPU weight of a resumed VM for its first login.
//!
//! A resumed guest finishes its boot in the background, and lets a login go first. The host does
//! not see that priority, so among many such guests a login would get only its guest's share.

use std::time::Duration;

use nube_types::InstanceId;

use super::LocalDriver;
use crate::host::lock;

/// Enough for a login to an emulated guest on a busy host.
const BOOST_MAX: Duration = Duration::from_secs(15);

impl LocalDriver {
    /// Raises the VM's CPU weight for a while, once per start, so that a tenant cannot keep it by
    /// connecting again. Ends the previous boost, so that other guests yield to one VM at most.
    pub(super) fn boost_first_login(&self, instance: InstanceId) {
        let slot = lock(&self.slots).get(&instance).cloned();
        // A login does not wait for an operation that holds the slot.
        let is_first_login = slot.is_some_and(|slot| {
            slot.try_lock()
                .is_ok_and(|mut slot| std::mem::take(&mut slot.awaits_first_login))
        });
        if !is_first_login {
            return;
        }
        let cgroups = self.host.cgroups.clone();
        let boost = move |is_boosted| match cgroups.boost(&instance.hex(), is_boosted) {
            // The cgroup is gone if the instance was deleted meanwhile.
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                tracing::warn!(%instance, %error, "cannot set the CPU weight");
            }
            _ => {}
        };
        let ended = self.stop.child_token();
        // Replacing the guard cancels the previous boost.
        *lock(&self.login_boost) = Some(ended.clone().drop_guard());
        boost(true);
        tokio::spawn(async move {
            ended
                .run_until_cancelled(tokio::time::sleep(BOOST_MAX))
                .await;
            boost(false);
        });
    }
}
