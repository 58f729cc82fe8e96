//! Chooses seeds: archived failures, seeds derived from a commit, and fresh seeds from the clock.
//!
//! The ranges do not overlap: seeds of commits are below [`CLOCK_BEGINS`], and those from the clock
//! above it.

use std::ops::Range;
use std::time::Duration;

/// Seeds that once violated an invariant, one per line: `seed invariant cause`.
const ARCHIVE: &str = include_str!("../archive.txt");
/// The line of the archive that follows the seeds which failed before there were labs.
const LABS_BEGIN: &str = "# The seeds above are older than labs, and run without them.";
/// The line of the archive that follows the seeds which failed before types could release memory.
const ROOM_BEGINS: &str =
    "# The seeds above are older than types that release memory, and run without them.";
/// More seeds than can be run in a second.
const PER_SECOND: u64 = 1_000;
/// The number for 2020-01-01. Seeds from the clock start here.
const CLOCK_BEGINS: u64 = 1_577_836_800 * PER_SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Archived {
    pub seed: u64,
    pub invariant: &'static str,
    pub cause: &'static str,
}

/// All seeds that ever failed.
///
/// # Panics
/// If a line of the archive is malformed, with that line.
pub fn archive() -> impl Iterator<Item = Archived> {
    let lines = ARCHIVE.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| {
        let malformed = || panic!("tests/sim/archive.txt: `{line}` is not `seed invariant cause`");
        read(line).unwrap_or_else(malformed)
    })
}

/// Returns whether the seed was archived before there were labs, which would change its history.
pub fn predates_labs(seed: u64) -> bool {
    is_archived_before(LABS_BEGIN, seed)
}

/// Returns whether the seed was archived before there were types that release their memory.
pub fn predates_room(seed: u64) -> bool {
    is_archived_before(ROOM_BEGINS, seed)
}

fn is_archived_before(marker: &str, seed: u64) -> bool {
    let older = ARCHIVE.lines().take_while(|line| *line != marker);
    older.filter_map(read).any(|known| known.seed == seed)
}

fn read(line: &'static str) -> Option<Archived> {
    let (seed, rest) = line.split_once(' ')?;
    let (invariant, cause) = rest.trim_start().split_once(' ')?;
    Some(Archived {
        seed: seed.parse().ok()?,
        invariant,
        cause: cause.trim(),
    })
}

/// The seeds of a commit. They are always the same for one commit, and differ between commits.
pub fn of_commit(hash: &str, count: u64) -> Range<u64> {
    let mut first = [0; 8];
    first.copy_from_slice(&blake3::hash(hash.trim().as_bytes()).as_bytes()[..8]);
    let first = u64::from_le_bytes(first) % (CLOCK_BEGINS / 2);
    first..first + count
}

/// The first seed for a wall clock time.
pub fn of_instant(since_epoch: Duration) -> u64 {
    since_epoch.as_secs().max(CLOCK_BEGINS / PER_SECOND) * PER_SECOND
}

#[cfg(test)]
mod test {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_archive_names_each_seed_once_with_its_invariant_and_cause() {
        let mut seen = BTreeSet::new();
        for Archived {
            seed,
            invariant,
            cause,
        } in archive()
        {
            assert!(seen.insert(seed), "{seed} is there twice");
            let number = invariant.strip_prefix(['A', 'B', 'C', 'D', 'E', 'F', 'H']);
            assert!(
                number.is_some() && cause.len() > 10,
                "{seed} {invariant} {cause}"
            );
        }
        assert!(seen.len() >= 14, "{} seeds", seen.len());
        assert!(ARCHIVE.lines().any(|line| line == LABS_BEGIN));
        assert!(ARCHIVE.lines().any(|line| line == ROOM_BEGINS));
    }

    #[test]
    fn a_commit_has_its_own_seeds_and_the_clock_has_others() {
        let one = of_commit("042676a\n", 300);
        let other = of_commit("4e8d8c2", 300);
        assert_eq!(one, of_commit("042676a", 300));
        assert_eq!(one.clone().count(), 300);
        assert!(!one.contains(&other.start) && !other.contains(&one.start));
        let today = of_instant(Duration::from_secs(1_800_000_000));
        assert!(one.end <= today && other.end <= today);
        assert_eq!(
            of_instant(Duration::from_secs(1_800_000_001)),
            today + 1_000
        );
    }
}
