//! The invariants of overruns, running totals and the account of stored files.

use std::collections::BTreeSet;

use nube_billing::UtcMonth;
use nube_types::ProjectId;

use crate::billing::books;
use crate::billing::ledger::{self, Ledger};
use crate::cluster::version;
use crate::compute::instance::InstanceState;
use crate::state::State;
use crate::storage::{image, kept, snapshot, upload};
use crate::{Backup, Image};

pub(super) fn broken(state: &State, violations: &mut Vec<String>) {
    for overrun in state.overruns.iter() {
        let instance = state.instances.get(&overrun.instance);
        let node = instance.and_then(|instance| state.nodes.get(&instance.node));
        let is_running = instance.is_some_and(|instance| instance.state == InstanceState::Running);
        if is_running || !node.is_some_and(|node| node.reachable) {
            violations.push(format!("D2: the overrun of {} is left", overrun.instance));
        }
    }
    let current_month = UtcMonth::containing(state.time);
    for project in ledger::projects(state, ProjectId(0)) {
        let ledger = Ledger::live(state, project);
        // Each month in between was checked while it was the current one.
        let months = [
            books::first_uninvoiced(state, project).min(current_month),
            current_month,
        ];
        if months
            .iter()
            .any(|month| ledger.items(*month) != ledger.recount(*month))
        {
            violations.push(format!("D10: the totals of {project} differ from its rows"));
        }
    }
    if version::current(state) >= version::ACCOUNTING {
        files(state, violations);
    }
}

/// D11: each stored file is billed, or is one of those that have a limit and a deadline instead.
fn files(state: &State, violations: &mut Vec<String>) {
    let is_billed =
        |image: &&Image| image.is_billed() || snapshot::of_image(state, image.id).is_some();
    let billed_images = state.images.iter().filter(is_billed);
    let billed_files = billed_images
        .flat_map(Image::own_blobs)
        .chain(state.backups.iter().flat_map(Backup::blobs));
    let spare_images = state
        .images
        .iter()
        .filter(|image| image::is_spare(state, image));
    let uploads = state.projects.iter().flat_map(|project| &project.uploads);
    let limited_files = spare_images
        .flat_map(Image::blobs)
        .chain(uploads.map(|upload| &upload.file))
        .chain(state.archives.iter().map(|archive| &archive.file));
    let mut counted: BTreeSet<_> = billed_files
        .chain(limited_files)
        .map(|file| file.sha256)
        .collect();
    for project in state.projects.iter().map(|project| project.id) {
        if kept::mib(state, project) != kept::metered_mib(state, project) {
            violations.push(format!(
                "D11: the kept files of {project} are metered wrongly"
            ));
        }
        counted.extend(kept::files(state, project).into_keys());
    }
    for file in upload::stored(state) {
        if !counted.contains(&file.sha256) {
            violations.push(format!(
                "D11: nobody pays for a file of {} bytes",
                file.size_bytes
            ));
        }
    }
}
