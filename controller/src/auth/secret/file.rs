//! The file `cluster.secret`, which has one line for each generation of the secret, oldest first.
//!
//! A line is 64 hexadecimal digits and 8 check digits, which the first version did not have. The word
//! `after-leak` behind them says that all earlier generations count as stolen.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Arc, Mutex};

use anyhow::{Context, ensure};
use arc_swap::ArcSwap;
use nube_os::durable::{self, SECRET};
use nube_state::State;
use nube_state::cluster::secret::GenerationId;

use super::Secret;

/// Decrypting a stored value may try each generation.
pub const GENERATIONS_MAX: usize = 100;
const DIGITS: usize = 64;
const AFTER_LEAK: &str = "after-leak";

#[derive(Clone, Copy)]
pub struct Line {
    pub(super) key: [u8; 32],
    pub id: GenerationId,
    pub is_after_leak: bool,
}

impl Line {
    pub fn new(key: [u8; 32], is_after_leak: bool) -> Self {
        let hash = blake3::derive_key("nube cluster.secret generation v1", &key);
        Self {
            key,
            id: GenerationId(u64::from_be_bytes(std::array::from_fn(|at| hash[at]))),
            is_after_leak,
        }
    }

    fn check_digits(&self) -> String {
        // The mark is covered too, so that a line which has lost it is noticed.
        let context = match self.is_after_leak {
            true => "nube cluster.secret check digits after a leak v1",
            false => "nube cluster.secret check digits v1",
        };
        hex::encode(&blake3::derive_key(context, &self.key)[..4])
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let unmarked = text.strip_suffix(AFTER_LEAK).map(str::trim_end);
        let text = unmarked.unwrap_or(text);
        let (digits, check) = text.split_at_checked(DIGITS).unwrap_or((text, ""));
        let mut key = [0; 32];
        hex::decode_to_slice(digits, &mut key).context("64 hexadecimal digits are needed")?;
        let line = Self::new(key, unmarked.is_some());
        ensure!(
            check.is_empty() || check.eq_ignore_ascii_case(&line.check_digits()),
            "its check digits do not fit: the cluster's secret is damaged; copy it from another \
             controller"
        );
        Ok(line)
    }
}

#[derive(Clone)]
pub struct SecretFile {
    pub(super) first: Line,
    /// A controller's own file may also have generations that were staged, but never used.
    pub later: Vec<Line>,
}

impl FromStr for SecretFile {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let numbered = (1..).zip(text.lines().map(str::trim));
        let mut lines = numbered
            .filter(|(_, line)| !line.is_empty())
            .map(|(number, line)| Line::parse(line).with_context(|| format!("line {number}")));
        let first = lines.next().context("it is empty")??;
        let later = lines.take(GENERATIONS_MAX).collect::<Result<Vec<_>, _>>()?;
        ensure!(
            later.len() < GENERATIONS_MAX,
            "a secret has at most {GENERATIONS_MAX} generations"
        );
        Ok(Self { first, later })
    }
}

impl fmt::Display for SecretFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |line: &Line| {
            let digits = hex::encode(line.key) + &line.check_digits();
            match line.is_after_leak {
                true => format!("{digits} {AFTER_LEAK}"),
                false => digits,
            }
        };
        f.write_str(&Vec::from_iter(self.lines().map(text)).join("\n"))
    }
}

impl SecretFile {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read(path).and_then(|bytes| Ok(nube_types::text::decode(&bytes)?));
        let text = text.with_context(|| format!("reading {}", path.display()))?;
        text.parse().with_context(|| path.display().to_string())
    }

    pub(super) fn lines(&self) -> impl DoubleEndedIterator<Item = &Line> {
        [&self.first].into_iter().chain(&self.later)
    }

    pub(super) fn find(&self, id: GenerationId) -> Option<&Line> {
        self.later.iter().find(|line| line.id == id)
    }

    pub fn is_of_same_cluster(&self, other: &Self) -> bool {
        self.first.id == other.first.id
    }

    /// Returns whether this file has a generation that followed a leak, and the other file lacks it.
    pub fn marks_as_stolen(&self, other: &Self) -> bool {
        let is_lacking = |line: &Line| line.is_after_leak && other.find(line.id).is_none();
        self.is_of_same_cluster(other) && self.later.iter().any(is_lacking)
    }

    /// Fails if the state names a generation that this file lacks.
    pub fn check(&self, state: &State) -> anyhow::Result<()> {
        let mut used = state.secret_generations.iter();
        match used.find(|generation| self.find(generation.id).is_none()) {
            None => Ok(()),
            Some(lacking) => anyhow::bail!(
                "it is another cluster's, or from before the secret was replaced at {}; use the file \
                 that `cloudctl cluster rotate-secret` has saved, or that of another controller",
                nube_billing::rfc3339(lacking.since)
            ),
        }
    }

    /// Returns the generations that follow the state's current one.
    pub fn newer_than(&self, state: &State) -> &[Line] {
        let current = nube_state::cluster::secret::current(state);
        let position = self.later.iter().position(|line| Some(line.id) == current);
        &self.later[position.map_or(0, |position| position + 1)..]
    }
}

/// A running controller's file. It only ever gains lines.
pub struct Keyring {
    path: PathBuf,
    file: ArcSwap<SecretFile>,
    writing: Mutex<()>,
}

impl Keyring {
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        Ok(Self {
            file: ArcSwap::from_pointee(SecretFile::load(path)?),
            path: path.to_owned(),
            writing: Mutex::default(),
        })
    }

    pub fn file(&self) -> Arc<SecretFile> {
        self.file.load_full()
    }

    pub fn in_state(&self, state: &State) -> Secret {
        Secret::in_state(self.file(), state)
    }

    pub fn check(&self, state: &State) -> anyhow::Result<()> {
        let checked = self.file().check(state);
        checked.with_context(|| self.path.display().to_string())
    }

    /// Returns a file with the generations that were in use, and a new one.
    pub fn draft(&self, state: &State, is_after_leak: bool) -> SecretFile {
        let file = self.file();
        let used = state.secret_generations.iter();
        let used = used.filter_map(|generation| file.find(generation.id).copied());
        SecretFile {
            first: file.first,
            later: used
                .chain([Line::new(rand::random(), is_after_leak)])
                .collect(),
        }
    }

    /// Stores the generations of a draft that this controller lacks.
    pub fn stage(&self, draft: &SecretFile) -> anyhow::Result<()> {
        let _turn = self.writing.lock();
        let before = self.file();
        ensure!(
            before.is_of_same_cluster(draft),
            "it is another cluster's secret"
        );
        let mut after = SecretFile::clone(&before);
        let lacking = draft
            .later
            .iter()
            .filter(|line| before.find(line.id).is_none());
        after.later.extend(lacking);
        ensure!(
            after.later.len() < GENERATIONS_MAX,
            "a secret has at most {GENERATIONS_MAX} generations"
        );
        durable::replace(&self.path, after.to_string().as_bytes(), SECRET)
            .with_context(|| format!("writing {}", self.path.display()))?;
        self.file.store(Arc::new(after));
        Ok(())
    }
}
