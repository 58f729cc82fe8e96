//! The leader's loop for the cluster's own backups. Each one copies only the files that the target
//! lacks, so the next attempt continues an interrupted one.

mod after_reset;

use std::io;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::{StreamExt, TryStreamExt};
use nube_state::billing::invoice::numbering;
use nube_state::cluster::backup_schedule::{self, Attempt, ClusterBackupSchedule, Plan};
use nube_state::storage::{damage, upload};
use nube_state::{Blob, Command, State};
use nube_types::limits::TICK_MS;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use super::{leading_term, propose, until_deposed};
use crate::context::{Context, SharedContext};
use crate::images::blob::BlobError;
use crate::images::target::{Form, List, Listed, NoFolder, Target};
use crate::images::unit;
use crate::setup::backup;
use crate::{archive, replication};

const POLL: Duration = Duration::from_millis(TICK_MS);
/// Each backup reads this many of its files back from the target, and replaces the damaged ones.
const SAMPLED_FILES: usize = 4;

pub async fn run(context: SharedContext) {
    // The last backup that a class reset has brought forward. If a new leader does not know it,
    // it expires like any other.
    let mut last_early = None;
    loop {
        sleep(POLL).await;
        let state = context.views.now();
        let schedule = backup_schedule::current(&state).cloned();
        let (Some(term), Some(schedule)) = (leading_term(&context), schedule) else {
            continue;
        };
        let is_early = !schedule.is_due(&state);
        if is_early && !after_reset::is_due(&state, &schedule) {
            continue;
        }
        let started_at = state.time;
        let next_invoice = numbering::next(&state);
        drop(state);
        let result = tokio::select! {
            () = until_deposed(&context, term) => continue,
            () = until_changed(&context, schedule.revision) => continue,
            result = back_up(&context, &schedule, term, last_early) => result,
        };
        if let Ok(backup) = &result {
            last_early = is_early.then_some(*backup);
        }
        let problem = result.err().map(|error| describe(&schedule.plan, &error));
        let attempt = Attempt {
            started_at,
            next_invoice,
            problem: problem.unwrap_or_default(),
        };
        // A failure is logged, and the next round takes another backup.
        propose(
            &context,
            term,
            Command::RecordClusterBackup(schedule.revision, attempt),
        )
        .await
        .ok();
    }
}

/// Returns when the schedule is replaced or removed.
async fn until_changed(context: &Context, revision: u64) {
    let current =
        || backup_schedule::current(&context.views.now()).map(|schedule| schedule.revision);
    while current() == Some(revision) {
        sleep(POLL).await;
    }
}

/// Describes a failure for the operator. The advice in a [`BlobError`] is about the image store, so
/// it is left out.
fn describe(plan: &Plan, error: &anyhow::Error) -> String {
    let is_read_only = error.chain().any(|cause| {
        let kind = cause.downcast_ref().map(io::Error::kind);
        kind == Some(io::ErrorKind::ReadOnlyFilesystem)
    });
    let cause = match error.downcast_ref() {
        _ if is_read_only => format!("it is read-only; {}", unit::advice(&plan.target)),
        _ if error.is::<NoFolder>() => "its earlier backups are gone; mount its disk, or begin \
            again with `cloudctl cluster backup-schedule remove` and `set`"
            .to_owned(),
        Some(BlobError::Full(_)) => "it is full; enlarge it, or keep fewer backups".to_owned(),
        Some(BlobError::Store(_)) => error.root_cause().to_string(),
        _ if error.is::<object_store::Error>() => error.root_cause().to_string(),
        _ => format!("{error:#}"),
    };
    format!("{}: {}", plan.target, cause.replace(char::is_control, " "))
}

/// Takes a backup, which may replace `last_early`, and returns it.
async fn back_up(
    context: &Context,
    schedule: &ClusterBackupSchedule,
    term: u64,
    last_early: Option<Listed>,
) -> anyhow::Result<Listed> {
    let plan = &schedule.plan;
    let form = Form::of(plan, &context.views.now());
    // Once the folder has had a backup, a new one would be made on an empty mount point.
    let target =
        replication::backup_target::open(context, plan, schedule.last_backup_at.is_none())?;
    // This makes room if fewer backups are to be kept now.
    if target.backups().await?.len() > plan.keep as usize {
        target.expire(plan.keep as usize).await?;
    }
    // The first pass may take hours. The state is taken after it, so that it is fresh and little of
    // what it refers to can be deleted before the second pass.
    let early_files = intact_files(&context.views.now());
    copy_missing(context, &target, form, early_files).await?;
    let state = context.read().await?;
    // A state with a newer secret must not be stored under an older one, which may have leaked.
    anyhow::ensure!(
        Form::of(plan, &state) == form,
        "the cluster secret was replaced during this backup; the next one uses the new secret"
    );
    let files = intact_files(&state);
    // The list also names damaged files, because the target may hold their last good copy.
    let listed_files = upload::stored(&state);
    let time_ms = state.time.0;
    let encoded = encode(context, State::clone(&state), term).await?;
    drop(state);
    copy_missing(context, &target, form, files.clone()).await?;
    let sample = Vec::from_iter(files.choose_multiple(&mut rand::rng(), SAMPLED_FILES));
    for file in sample {
        if !target.is_intact(form, file).await? {
            copy(context, &target, form, file).await?;
        }
    }
    let state_file = archive::blob_of(&encoded);
    let parts = futures::stream::iter([Ok(encoded.into())]).boxed();
    target.store(form, &state_file, parts).await?;
    let list = List {
        state: hex::encode(state_file.sha256),
        files: Vec::from_iter(listed_files.iter().map(|file| hex::encode(file.sha256))),
    };
    let backup = Listed { time_ms, form };
    target.complete(backup, &list).await?;
    if let Some(early) = last_early
        && after_reset::is_replaced(early, &target.backups().await?, plan.every_s)
    {
        target.remove(early).await?;
    }
    target.expire(plan.keep as usize).await?;
    Ok(backup)
}

/// Returns the stored files that are not marked as damaged. A damaged file is reported as a problem
/// of its own, and must not make every backup fail.
fn intact_files(state: &State) -> Vec<Blob> {
    let mut files = upload::stored(state);
    files.retain(|file| !damage::is_marked(state, file));
    files
}

/// Returns the state as the file that `cloudctl cluster backup` would write.
async fn encode(context: &Context, state: State, term: u64) -> anyhow::Result<Vec<u8>> {
    let mut archives = Vec::new();
    let mut missing = 0;
    for file in Vec::from_iter(state.archives.iter().map(|archive| archive.file.clone())) {
        // `read` has logged the cause, and the check of stored files marks the file.
        let bytes = archive::read(context, &file)
            .await
            .inspect_err(|_| missing += 1);
        archives.push(bytes.unwrap_or_else(|_| backup::placeholder(&file)));
    }
    let cluster_id = context.config.cluster_id.clone();
    let encoding = tokio::task::spawn_blocking(move || {
        let (mut header, mut data) = backup::take(&state, &cluster_id, term);
        header.missing_archive_files = missing;
        backup::add_archive(&mut header, &mut data, &archives);
        let mut writer = nube_proto::backup::Writer::new(Vec::new(), &header)?;
        writer.write(&data)?;
        writer.finish()
    });
    encoding.await?.context("encoding the state")
}

async fn copy_missing(
    context: &Context,
    target: &Target,
    form: Form,
    files: Vec<Blob>,
) -> anyhow::Result<()> {
    for file in target.missing(form, files).await? {
        copy(context, target, form, &file).await?;
    }
    Ok(())
}

/// Copies one file to the target. A failure is ignored if the cluster has deleted the file meanwhile.
async fn copy(context: &Context, target: &Target, form: Form, file: &Blob) -> anyhow::Result<()> {
    let copying = async {
        let data = replication::read(context, &file.sha256, 0).await;
        let data =
            data.map_err(|error| anyhow!("the cluster cannot read its own file: {error}"))?;
        target.store(form, file, data.err_into().boxed()).await
    };
    match copying.await {
        Err(_) if !upload::referred(&context.views.now()).contains(&file.sha256) => Ok(()),
        result => result,
    }
}
