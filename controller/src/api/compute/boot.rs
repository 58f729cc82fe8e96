//! How far a running VM has booted. Its host is asked each time, so nothing enters the Raft log.

use std::time::Duration;

use nube_proto::agent::v1::{BootReport, BootTarget, open_stream};
use nube_proto::v1;
use nube_state::{Instance, State};
use nube_types::limits::REASON_BYTES_MAX;

use crate::agents::facts;
use crate::context::Context;

const DEADLINE: Duration = Duration::from_secs(5);
/// The detail must fit on one line of a screen.
const DETAIL_BYTES_MAX: usize = 160;

/// Adds the boot state to `message`, unless the host does not answer or its agent is too old.
pub async fn fill(
    context: &Context,
    state: &State,
    instance: &Instance,
    message: &mut v1::Instance,
) {
    let place = (instance.node, instance.project, instance.id);
    let kind = open_stream::Kind::Boot(BootTarget {});
    let Ok(report) = context
        .agents
        .ask::<BootReport>(place, kind, DEADLINE)
        .await
    else {
        return;
    };
    // A drive is ready if the host reports the wanted image in it, or no disc where none is wanted.
    let is_ready =
        |(id, digest_prefix): (Option<_>, &String)| match id.and_then(|id| state.images.get(&id)) {
            Some(image) => {
                !digest_prefix.is_empty()
                    && hex::encode(image.spec.disk.sha256).starts_with(digest_prefix)
            }
            None => digest_prefix.is_empty(),
        };
    message.boot_state = report.state;
    message.boot_detail = facts::cut(&report.detail, DETAIL_BYTES_MAX);
    message.cd_drives_ready = instance
        .discs()
        .into_iter()
        .zip(&report.discs)
        .all(is_ready);
    message.cd_problem = facts::cut(&report.cd_problem, REASON_BYTES_MAX);
    message.tpm_failed = report.tpm_failed;
}
