//! Opens the target of the cluster's scheduled backups, which is also the last source for a repair.

use nube_os::s3::Credentials;
use nube_state::cluster::backup_schedule::Plan;

use crate::context::Context;
use crate::images::target::{Location, S3, Target};

/// See [`Target::open`] for `may_create`.
pub fn open(context: &Context, plan: &Plan, may_create: bool) -> anyhow::Result<Target> {
    let location = Location::parse(&plan.target).map_err(anyhow::Error::msg)?;
    let endpoint = plan.s3.as_ref().map(|s3| s3.endpoint.as_str());
    // Another controller, with other directories, may have accepted the schedule.
    location
        .check_apart(endpoint, &context.config)
        .map_err(anyhow::Error::msg)?;
    let s3 = plan.s3.as_ref().map(|s3| {
        let key = context.secret().open_text(&s3.secret_sealed);
        anyhow::Ok(S3 {
            endpoint: s3.endpoint.clone(),
            region: s3.region.clone(),
            credentials: Credentials {
                access_key_id: s3.access_key_id.clone(),
                secret_access_key: key.map_err(anyhow::Error::msg)?,
            },
            sends_checksums: s3.sends_checksums,
        })
    });
    let owner = context.secret().backup_owner();
    Target::open(&location, s3.transpose()?, &owner, may_create)
}
