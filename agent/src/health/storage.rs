//! Checks that the data directory has space and takes writes.

use std::fs::{DirBuilder, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nube_os::problem::{Effect, Problem};
use nube_os::space::Space;
use tokio::sync::watch;

use crate::image;

const INTERVAL: Duration = Duration::from_secs(3);
/// A busy disk can hold a write for many seconds, but not for this long.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// Each check's name and directory.
const DIRECTORIES: [(&str, &str); 3] = [
    ("journal", "journal"),
    ("image cache", "images"),
    ("instance disks", "instances"),
];

/// Keeps `problems` current. A disk that hangs holds one thread, and no more.
pub async fn watch(data_dir: PathBuf, problems: &watch::Sender<Vec<Problem>>) {
    loop {
        let directory = data_dir.clone();
        let mut checking = tokio::task::spawn_blocking(move || check(&directory));
        let checked = loop {
            if let Ok(checked) = tokio::time::timeout(ANSWER_MAX, &mut checking).await {
                break checked;
            }
            let cause = format!("the disk of {} does not answer", data_dir.display());
            let problem = Problem::new("disk", Effect::NoGuests, cause);
            problems.send_replace(vec![
                problem.advise("read the kernel's log", ["dmesg".to_owned()]),
            ]);
        };
        let failed = |error| vec![Problem::new("disk", Effect::Degraded, error)];
        problems.send_replace(checked.unwrap_or_else(failed));
        tokio::time::sleep(INTERVAL).await;
    }
}

fn check(data_dir: &Path) -> Vec<Problem> {
    let shortage = shortage(data_dir);
    // On a full disk, every write fails for the same reason.
    if shortage
        .as_ref()
        .is_some_and(|problem| problem.effect == Effect::NoGuests)
    {
        return Vec::from_iter(shortage);
    }
    let unwritable = DIRECTORIES.into_iter().filter_map(|(check, name)| {
        let directory = data_dir.join(name);
        let written = match write_into(&directory) {
            // Operators delete a cache to gain space, and its files are fetched again.
            Err(error) if error.kind() == ErrorKind::NotFound && name == "images" => {
                create_cache(&directory)
            }
            written => written,
        };
        let cause = format!(
            "cannot write to {}: {}",
            directory.display(),
            written.err()?
        );
        let advice = "check the directory, its file system and the kernel's log";
        Some(Problem::new(check, Effect::NoGuests, cause).advise(advice, []))
    });
    shortage.into_iter().chain(unwritable).collect()
}

/// Returns the problem of a disk that is short of space. A file system that cannot be examined has
/// none here, because the test writes fail too and report the cause.
fn shortage(data_dir: &Path) -> Option<Problem> {
    let counts = rustix::fs::statvfs(data_dir).ok()?;
    let space = Space::from_blocks(counts.f_bavail, counts.f_blocks, counts.f_frsize);
    let effect = match space.is_full() {
        true => Effect::NoGuests,
        false => Effect::Degraded,
    };
    let advice = format!(
        "free space in {}, or move instances away",
        data_dir.display()
    );
    Some(Problem::new("disk space", effect, space.shortage()?).advise(&advice, []))
}

/// Makes a test write. The file has no name, so no other task sees it and no crash leaves it behind.
fn write_into(directory: &Path) -> io::Result<()> {
    tempfile::tempfile_in(directory)?.write_all(&[0])
}

fn create_cache(directory: &Path) -> io::Result<()> {
    DirBuilder::new()
        .mode(image::DIRECTORY_MODE)
        .create(directory)?;
    std::fs::set_permissions(directory, Permissions::from_mode(image::DIRECTORY_MODE))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_missing_cache_is_made_again_and_a_missing_journal_is_a_problem() {
        let data_dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(data_dir.path().join("instances")).expect("created");
        let mut problems = check(data_dir.path());
        problems.retain(|problem| problem.check != "disk space");
        let checks = Vec::from_iter(problems.iter().map(|problem| problem.check.as_str()));
        assert_eq!(checks, ["journal"]);
        assert!(data_dir.path().join("images").is_dir());
    }
}
