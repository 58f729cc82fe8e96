//! The service for the schedule of cluster backups. `reconcile::cluster_backups` follows it.

use nube_proto::v1;
use nube_proto::v1::cluster_backup_service_server::ClusterBackupService;
use nube_state::cluster::backup_schedule::{self, Plan, S3Access};
use nube_state::{Command, State};
use nube_types::limits::{BACKUP_EVERY_S, CLUSTER_BACKUPS_MAX};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::api::warning;
use crate::context::{Context, SharedContext};
use crate::images::target::Location;
use crate::images::unit;
use crate::outbound;
use crate::wire::status::invalid;
use crate::wire::{Reply, convert, field};

/// Together, the two defaults keep a week of backups.
const EVERY_S_DEFAULT: u64 = 6 * 3600;
const KEEP_DEFAULT: u32 = 28;

pub struct Service {
    pub context: SharedContext,
}

/// Returns the access to a bucket. A stored secret stays only with its endpoint and its key id, so
/// that it cannot be sent elsewhere.
fn s3_access(
    context: &Context,
    old: Option<&S3Access>,
    request: &v1::SetClusterBackupScheduleRequest,
) -> Result<S3Access, Status> {
    let given_or_old = |name, given: &str, old: Option<&String>| {
        let given = Some(field::line(name, given)?).filter(|given| !given.is_empty());
        Ok::<_, Status>(given.or(old.cloned()))
    };
    let endpoint = given_or_old(
        "s3_endpoint",
        &request.s3_endpoint,
        old.map(|old| &old.endpoint),
    )?;
    let endpoint = endpoint.filter(|endpoint| {
        outbound::parse_url(endpoint)
            .is_ok_and(|url| url.username().is_empty() && url.path() == "/")
    });
    let endpoint = endpoint.ok_or_else(|| {
        invalid(
            "s3_endpoint",
            "a bucket needs one, such as https://s3.example.com",
        )
    })?;
    let endpoint = endpoint.trim_end_matches('/').to_owned();
    let region = given_or_old("s3_region", &request.s3_region, old.map(|old| &old.region))?;
    let key_id = field::line("s3_access_key_id", &request.s3_access_key_id)?;
    let secret = field::line("s3_secret_access_key", &request.s3_secret_access_key)?;
    let (access_key_id, secret_sealed) = match old.filter(|old| old.endpoint == endpoint) {
        _ if !key_id.is_empty() && !secret.is_empty() => {
            (key_id, context.secret().seal_text(&secret))
        }
        Some(old) if key_id.is_empty() && secret.is_empty() => {
            (old.access_key_id.clone(), old.secret_sealed.clone())
        }
        _ => {
            return Err(invalid(
                "s3_access_key_id",
                "a new endpoint needs a key id and its secret",
            ));
        }
    };
    Ok(S3Access {
        endpoint,
        region: region.unwrap_or_else(crate::config::region_default),
        access_key_id,
        secret_sealed,
        sends_checksums: request
            .s3_checksums
            .unwrap_or(old.is_some_and(|old| old.sends_checksums)),
    })
}

/// Validates the requested schedule. An omitted field keeps its stored value, or gets its default.
fn plan(
    context: &Context,
    state: &State,
    request: &v1::SetClusterBackupScheduleRequest,
) -> Result<Plan, Status> {
    let old = backup_schedule::current(state).map(|schedule| &schedule.plan);
    let target = match (field::line("target", &request.target)?, old) {
        (target, Some(old)) if target.is_empty() => old.target.clone(),
        (target, _) => target,
    };
    let location = Location::parse(&target).map_err(|rule| invalid("target", rule))?;
    let s3 = match location {
        Location::Bucket { .. } => Some(s3_access(
            context,
            old.and_then(|old| old.s3.as_ref()),
            request,
        )?),
        Location::Directory(_) if request.s3_endpoint.is_empty() => None,
        Location::Directory(_) => {
            return Err(invalid("s3_endpoint", "only with a target s3://BUCKET"));
        }
    };
    let endpoint = s3.as_ref().map(|s3| s3.endpoint.as_str());
    location
        .check_apart(endpoint, &context.config)
        .map_err(|rule| invalid("target", rule))?;
    let every_s = match request.every_seconds {
        0 => old.map_or(EVERY_S_DEFAULT, |old| old.every_s),
        seconds if BACKUP_EVERY_S.contains(&seconds) => seconds,
        seconds => {
            let (least, most) = BACKUP_EVERY_S.into_inner();
            return Err(invalid(
                "every_seconds",
                format!("{seconds} is not {least} to {most}"),
            ));
        }
    };
    let keep = match request.keep {
        0 => old.map_or(KEEP_DEFAULT, |old| old.keep),
        keep @ ..=CLUSTER_BACKUPS_MAX => keep,
        keep => {
            return Err(invalid(
                "keep",
                format!("{keep} is not 1 to {CLUSTER_BACKUPS_MAX}"),
            ));
        }
    };
    Ok(Plan {
        target: location.to_string(),
        s3,
        every_s,
        keep,
        is_encrypted: request
            .encrypted
            .unwrap_or(old.is_some_and(|old| old.is_encrypted)),
    })
}

fn warn_of_plain_backups(old: Option<&Plan>, new: &Plan) {
    let has_plain_backups = old.is_some_and(|old| old.target == new.target && !old.is_encrypted);
    if !new.is_encrypted {
        warning::add(
            "anyone who can read the target can read the tenants' disks; --encrypt prevents that",
        );
    } else if has_plain_backups {
        warning::add(
            "all files are copied again, and the earlier backups stay readable until they expire; \
             `--keep 1` removes them after this backup",
        );
    }
}

/// Warns if the controller's systemd unit does not let it write to the target directory.
async fn warn_of_unit(target: String) {
    let Ok(Location::Directory(directory)) = Location::parse(&target) else {
        return;
    };
    let check = tokio::task::spawn_blocking(move || unit::forbids(&directory));
    if check.await.unwrap_or_default() {
        let advice = unit::advice(&target);
        warning::add(format!(
            "the controller cannot write to the target after its next start; {advice}"
        ));
    }
}

#[tonic::async_trait]
impl ClusterBackupService for Service {
    async fn get_cluster_backup_schedule(
        &self,
        _: Request<v1::GetClusterBackupScheduleRequest>,
    ) -> Reply<v1::ClusterBackupSchedule> {
        let state = self.context.read().await?;
        Ok(Response::new(convert::cluster::backup_schedule(&state)))
    }

    async fn set_cluster_backup_schedule(
        &self,
        mut request: Request<v1::SetClusterBackupScheduleRequest>,
    ) -> Reply<v1::ClusterBackupSchedule> {
        let original = request.get_ref().clone();
        // The log keeps a hash of the request, from which a weak secret could be guessed.
        request.get_mut().s3_secret_access_key = self
            .context
            .secret()
            .digest("request", &original.s3_secret_access_key);
        let (permit, change) = mutate::take(request)?;
        // An omitted field keeps its stored value, which must not come from a stale view.
        let before = self.context.read().await?;
        let old_plan = backup_schedule::current(&before).map(|schedule| schedule.plan.clone());
        drop(before);
        let set = |state: &State| {
            let plan = plan(&self.context, state, &original)?;
            Ok(Command::SetClusterBackupSchedule(Some(Box::new(plan))))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        if let Some(schedule) = backup_schedule::current(&done.state) {
            warn_of_plain_backups(old_plan.as_ref(), &schedule.plan);
            warn_of_unit(schedule.plan.target.clone()).await;
        }
        Ok(Response::new(convert::cluster::backup_schedule(
            &done.state,
        )))
    }

    async fn delete_cluster_backup_schedule(
        &self,
        request: Request<v1::DeleteClusterBackupScheduleRequest>,
    ) -> Reply<v1::ClusterBackupSchedule> {
        let (permit, change) = mutate::take(request)?;
        let delete = |_: &State| Ok(Command::SetClusterBackupSchedule(None));
        let done = mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(convert::cluster::backup_schedule(
            &done.state,
        )))
    }
}
