//! The invariants of overruns, running totals and the account of stored files.

use std::collections::BTreeSet;

use nube_billing::UtcMonth;
use nube_types::ProjectId;

use crate::instance::InstanceState;
use crate::ledger::{self, Ledger};
use crate::state::State;
use crate::{Backup, Image, books, image, kept, snapshot, upload, version};

pub(super) fn broken(state: &State, found: &mut Vec<String>) {
    for overrun in state.overruns.iter() {
        let instance = state.instances.get(&overrun.instance);
        let node = instance.and_then(|it| state.nodes.get(&it.node));
        let is_running = instance.is_some_and(|it| it.state == InstanceState::Running);
        if is_running || !node.is_some_and(|it| it.reachable) {
            found.push(format!("D2: the overrun of {} is left", overrun.instance));
        }
    }
    let now = UtcMonth::of(state.time);
    for project in ledger::projects(state, ProjectId(0)) {
        let ledger = Ledger::live(state, project);
        // Each month in between was checked while it was the current one.
        let months = [books::first_uninvoiced(state, project).min(now), now];
        if months
            .iter()
            .any(|it| ledger.items(*it) != ledger.recount(*it))
        {
            found.push(format!("D10: the totals of {project} differ from its rows"));
        }
    }
    if version::of(state) >= version::ACCOUNTING {
        files(state, found);
    }
}

/// D11: each stored file is billed, or is one of those that have a limit and a deadline instead.
fn files(state: &State, found: &mut Vec<String>) {
    let is_billed = |it: &&Image| it.is_billed() || snapshot::of_image(state, it.id).is_some();
    let billed = state
        .images
        .iter()
        .filter(is_billed)
        .flat_map(Image::own_blobs);
    let billed = billed.chain(state.backups.iter().flat_map(Backup::blobs));
    let spare = state.images.iter().filter(|it| image::is_spare(state, it));
    let uploads = state.projects.iter().flat_map(|it| &it.uploads);
    let others = spare
        .flat_map(Image::blobs)
        .chain(uploads.map(|it| &it.file));
    let others = others.chain(state.archives.iter().map(|it| &it.file));
    let mut counted: BTreeSet<_> = billed.chain(others).map(|it| it.sha256).collect();
    for project in state.projects.iter().map(|it| it.id) {
        if kept::mib(state, project) != kept::metered_mib(state, project) {
            found.push(format!(
                "D11: the kept files of {project} are metered wrongly"
            ));
        }
        counted.extend(kept::files(state, project).into_keys());
    }
    for file in upload::stored(state) {
        if !counted.contains(&file.sha256) {
            found.push(format!(
                "D11: nobody pays for a file of {} bytes",
                file.size_bytes
            ));
        }
    }
}
