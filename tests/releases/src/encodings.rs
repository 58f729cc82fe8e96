//! The encodings in the state machine's golden files. `UPDATE_EXPECT=1` rewrites those files, so
//! a release records a digest of each encoding, which must stay in its file.

use std::fs;
use std::path::Path;

use anyhow::Result;
use sha2::{Digest, Sha256};

use crate::fixture::files;
use crate::interface::Facts;

/// The directory of the golden files, relative to a source tree.
pub const GOLDEN: &str = "controller/state/tests/golden";

/// `FILE DIGEST` for each command, outcome, snapshot and state hash. The logs in `history` are
/// left out: a release's own log is written after its commit.
pub fn facts(source: &Path) -> Result<Facts> {
    let root = source.join(GOLDEN);
    let mut facts = Facts::new();
    for file in files(&root)? {
        if !file.starts_with("history") {
            let text = fs::read_to_string(root.join(&file))?;
            facts.extend(digests(&text).map(|digest| format!("{} {digest}", file.display())));
        }
    }
    Ok(facts)
}

/// Skips the headings, which change with the names of Rust types and fields.
fn digests(text: &str) -> impl Iterator<Item = String> {
    let encodings = text.lines().filter(|line| !line.contains(" blake3="));
    encodings.map(|line| hex::encode(&Sha256::digest(line)[..8]))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_other_bytes_remove_a_fact() {
        let of = |text: &str| digests(text).collect::<Facts>();
        let old = of("tick blake3=aa\n0301\n");
        assert!(old.is_subset(&of("new blake3=bb\n0302\nrenamed blake3=aa\n0301\n")));
        assert!(!old.is_subset(&of("tick blake3=aa\n030100\n")));
    }
}
