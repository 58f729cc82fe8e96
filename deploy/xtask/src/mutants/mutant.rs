//! A known bug: a patch whose first line is `INVARIANT: what is wrong`. An optional second
//! line, `checker: model`, `checker: consensus` or `checker: e2e TEST`, says which tests should
//! notice it, if not the simulator. `says: TEXT` then follows the last, with the test's message.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// The tests that should notice a bug.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Checker {
    /// The simulator in `tests/sim`.
    Simulator,
    /// The models in `tests/model`.
    Model,
    /// The tests of `controller/consensus` that are named after the invariant.
    Consensus,
    /// An end-to-end test, which must fail with this text and not for another reason.
    EndToEnd { test: String, says: String },
}

pub struct Mutant {
    /// Name of the patch file, without its ending.
    pub name: String,
    /// The start of the name, and the argument of `planted` in the patch.
    pub number: u8,
    pub path: PathBuf,
    /// Number of the broken invariant in docs/development/invariants.md.
    pub invariant: String,
    /// Describes what is wrong.
    pub bug: String,
    pub checker: Checker,
}

impl Mutant {
    /// The canary must be noticed at once; otherwise the tests do not work.
    pub fn is_canary(&self) -> bool {
        self.name.ends_with("-canary")
    }
}

/// All bugs, ordered by their numbers.
pub fn all(root: &Path) -> Result<Vec<Mutant>> {
    let directory = root.join("tests/sim/mutants");
    let mut paths = Vec::new();
    for entry in
        fs::read_dir(&directory).with_context(|| format!("read `{}`", directory.display()))?
    {
        let path = entry?.path();
        if path.extension().is_some_and(|ending| ending == "patch") {
            paths.push(path);
        }
    }
    paths.sort();
    paths.into_iter().map(read).collect()
}

fn read(path: PathBuf) -> Result<Mutant> {
    let text = fs::read_to_string(&path).with_context(|| format!("read `{}`", path.display()))?;
    let name = path.file_stem().unwrap_or_default().to_string_lossy();
    let mut lines = text.lines();
    let (invariant, bug) = lines
        .next()
        .and_then(|line| line.split_once(": "))
        .with_context(|| format!("{name}: the first line is not `INVARIANT: what is wrong`"))?;
    let number = invariant.strip_prefix(['A', 'B', 'C', 'D', 'E', 'F']);
    ensure!(
        number.is_some_and(|number| number.parse::<u8>().is_ok()),
        "{name}: `{invariant}` is not an invariant"
    );
    let checker = match lines.next() {
        Some("") => Checker::Simulator,
        Some("checker: model") => Checker::Model,
        Some("checker: consensus") => Checker::Consensus,
        Some(line) if let Some(test) = line.strip_prefix("checker: e2e ") => {
            let says = lines.next().and_then(|line| line.strip_prefix("says: "));
            let says =
                says.with_context(|| format!("{name}: the third line is not `says: TEXT`"))?;
            Checker::EndToEnd {
                test: test.to_owned(),
                says: says.to_owned(),
            }
        }
        other => anyhow::bail!("{name}: the second line says {other:?}"),
    };
    let number = name
        .split_once('-')
        .and_then(|(digits, _)| digits.parse().ok());
    Ok(Mutant {
        number: number.with_context(|| format!("{name}: the name does not begin with a number"))?,
        name: name.into_owned(),
        invariant: invariant.to_owned(),
        bug: bug.to_owned(),
        checker,
        path,
    })
}
