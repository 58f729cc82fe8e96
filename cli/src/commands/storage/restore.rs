//! `restore`, `volume restore` and `node recover`: bring disks back from their backups.

use clap::Args;
use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::resource::storage::restore::disk_name;
use nube_proto::v1::{
    DiskFill, PreviewRecoveryRequest, PreviewRestoreRequest, RecoverNodeRequest, RecoveryMode,
    RecoveryPlan, RestoreInstanceRequest, RestoreVolumeRequest, RestoredDisk,
};

use crate::args::Confirm;
use crate::commands::App;
use crate::commands::cluster::operation::{self, Wait};
use crate::output::progress::warn;
use crate::output::table::{self, Style};
use crate::{complete, confirm};

/// Put the data of a backup back on an instance's disks.
///
/// It stays the same instance, with its id, addresses, ports, keys, labels and schedule. What it has
/// written since the backup is lost. Volumes that were backed up with it are restored too. If its
/// host was removed, it goes to another one. You must confirm by typing the name.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl restore web
  cloudctl restore web --backup before-upgrade --yes")]
pub struct Restore {
    /// Name or id of the instance whose disks are replaced.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    instance: String,
    /// A backup of its root disk. Default: the newest intact one.
    #[arg(long, value_name = "BACKUP", add = complete::names("backup"))]
    backup: Option<String>,
    /// If the root disk is lost and has no backup, make it again from its image.
    #[arg(long, conflicts_with = "backup")]
    from_image: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    wait: Wait,
}

/// Put the data of a backup back on a volume.
///
/// It stays the same volume, and what was written to it since the backup is lost. Its instance must
/// be stopped. You must confirm by typing the name.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl volume restore data --backup before-upgrade")]
pub struct RestoreVolume {
    /// Name or id.
    #[arg(add = complete::names("volume"))]
    volume: String,
    /// A backup of this volume. Default: the newest intact one.
    #[arg(long, value_name = "BACKUP", add = complete::names("backup"))]
    backup: Option<String>,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    wait: Wait,
}

/// Restore the instances and volumes that a node has lost, and start what ran.
///
/// Shows each disk with its newest backup first. A node whose agent is connected keeps its place, and
/// gets back the disks that it lacks. A dead one is removed, and its disks are restored on other nodes:
/// make sure that it is off, or an instance may run twice. If it joins again, its disks become volumes
/// of their projects. Run the command again to retry what has failed. Requires the cluster admin role.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl node recover node-2 --dry-run
  cloudctl node recover node-2 --from-image")]
pub struct Recover {
    /// Name or id, also of a node that is removed already.
    #[arg(add = complete::names("node"))]
    node: String,
    /// Make root disks that have no backup again from their images.
    #[arg(long)]
    from_image: bool,
    /// Only show what would be restored and what would be lost.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    wait: Wait,
}

pub async fn run(app: &App, args: Restore) -> Result<()> {
    let client = app.client()?;
    let request = PreviewRestoreRequest {
        instance: args.instance,
        backup: args.backup.unwrap_or_default(),
        from_image: args.from_image,
    };
    let plan = client.call("plan restore", request.clone()).await?;
    show_disks(&plan.disks);
    let name = &plan.instance_name;
    confirm::ask(
        args.confirm,
        &format!("what {name} has written since the backups above"),
        name,
    )?;

    if plan.host_lost {
        let current = client.call("plan restore", request.clone()).await?;
        check_still_kept(&plan.disks, &current.disks)?;
    }
    // A scheduled backup may have been added since, and must not take the confirmed one's place.
    let confirmed = plan.disks.first().filter(|_| !plan.host_lost);
    let request = RestoreInstanceRequest {
        request_id: client.request_id(),
        instance: plan.instance_id,
        backup: confirmed.map_or(request.backup, |root| root.backup_id.clone()),
        from_image: args.from_image,
    };
    let mut operations = [client.call("restore", request).await?];
    operation::follow_all(&client, &mut operations, args.wait).await?;
    app.output.details(&operations[0])
}

/// Fails if a disk that was confirmed as unchanged would now be replaced. That happens when the
/// missing disk comes back during the prompt, because the restore then covers all disks.
fn check_still_kept(confirmed: &[RestoredDisk], current: &[RestoredDisk]) -> Result<()> {
    let is_kept = |disk: &&RestoredDisk| disk.fill() == DiskFill::Unchanged;
    let mut kept = confirmed.iter().filter(is_kept);
    match kept.find(|disk| !current.contains(disk)) {
        Some(disk) => Err(Error::failed(format!(
            "the plan for the {} has changed, so nothing was restored",
            disk_name(disk)
        ))
        .hint("run this again to see the new plan")),
        None => Ok(()),
    }
}

pub async fn volume(app: &App, client: &Client, args: RestoreVolume) -> Result<()> {
    let volume = super::volume::get(client, &args.volume).await?;
    let name = &volume.name;
    let backup = args.backup.as_deref().unwrap_or("its newest intact backup");
    let lost = format!("what was written to {name} since {backup}");
    confirm::ask(args.confirm, &lost, name)?;
    let request = RestoreVolumeRequest {
        request_id: client.request_id(),
        volume: volume.id,
        backup: args.backup.unwrap_or_default(),
    };
    let mut operations = [client.call("restore volume", request).await?];
    operation::follow_all(client, &mut operations, args.wait).await?;
    app.output.details(&operations[0])
}

/// The plan goes to standard error, because standard output is for the result.
fn show_disks(disks: &[RestoredDisk]) {
    eprint!("{}", table::list(Style::default(), disks));
}

/// Returns what the recovery of a node would restore and lose. It changes nothing.
pub async fn preview(client: &Client, node: String, from_image: bool) -> Result<RecoveryPlan> {
    client
        .call("plan recovery", PreviewRecoveryRequest { node, from_image })
        .await
}

/// Prints a recovery's disks and its other effects to standard error.
pub fn show_plan(plan: &RecoveryPlan) {
    if !plan.disks.is_empty() {
        show_disks(&plan.disks);
    }
    plan.effects.iter().for_each(|effect| warn(effect));
}

pub async fn recover(app: &App, client: &Client, args: Recover) -> Result<()> {
    let plan = preview(client, args.node, args.from_image).await?;
    if args.dry_run {
        plan.effects.iter().for_each(|effect| warn(effect));
        return app.output.list(&plan, &plan.disks);
    }
    let name = &plan.node_name;
    // The server refuses a host that answers and lacks no disk, so that case needs no confirmation.
    if plan.mode() == RecoveryMode::InPlace {
        show_plan(&plan);
        warn(&format!(
            "if the data disk of {name} is only not mounted, mount it instead: nothing is lost then"
        ));
        let lost = format!("what was written on {name} since the backups above");
        confirm::ask(args.confirm, &lost, name)?;
    } else if !plan.reachable {
        show_plan(&plan);
        warn(&format!(
            "make sure that {name} is off, or its instances may run twice"
        ));
        confirm::ask(args.confirm, &format!("host {name}"), name)?;
    }
    let request = RecoverNodeRequest {
        request_id: client.request_id(),
        node: plan.node_id,
        from_image: args.from_image,
        expected_mode: plan.mode,
    };
    let mut recovery = client.call("recover", request).await?;
    let followed = operation::follow_all(client, &mut recovery.operations, args.wait).await;
    app.output.list(&recovery, &recovery.operations)?;

    let is_left_out = |disk: &RestoredDisk| {
        let mut operations = recovery.operations.iter();
        !disk.instance_id.is_empty()
            && !operations.any(|operation| operation.resource_id == disk.instance_id)
    };
    let mut lacks_backup = false;
    for disk in recovery
        .disks
        .iter()
        .filter(|disk| disk.fill() == DiskFill::Lost)
    {
        let owner = [disk.project_name.as_str(), &disk.instance_name].join("/");
        warn(&format!(
            "the {} of {} has no backup, and is lost",
            disk_name(disk),
            owner.trim_end_matches('/')
        ));
        lacks_backup |= is_left_out(disk);
    }
    followed.map_err(|error| error.hint(format!("`cloudctl node recover {name}` continues")))?;
    if !lacks_backup && recovery.disks.iter().any(is_left_out) {
        let error = Error::failed("some instances were not restored, as the warnings above say");
        return Err(error.hint("run `cloudctl cluster differences`, and then this command again"));
    }
    match lacks_backup {
        true => Err(
            Error::failed("instances without a backup stay failed").hint(format!(
                "`cloudctl node recover {name} --from-image` makes their disks from their images; one that has a \
                 snapshot with memory or of its lab comes back with `cloudctl snapshot restore`"
            )),
        ),
        false => Ok(()),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_disk_that_was_confirmed_as_unchanged_is_not_replaced() {
        let disk = |volume_name: &str, fill: DiskFill| RestoredDisk {
            volume_name: volume_name.to_owned(),
            fill: fill.into(),
            ..RestoredDisk::default()
        };
        let confirmed = [
            disk("", DiskFill::Unchanged),
            disk("data", DiskFill::Backup),
        ];
        check_still_kept(&confirmed, &confirmed).expect("the same plan");
        let whole = [disk("", DiskFill::Backup), disk("data", DiskFill::Backup)];
        let error = check_still_kept(&confirmed, &whole).expect_err("another plan");
        assert!(
            error.render().contains("root disk has changed"),
            "{error:?}"
        );
    }
}
