//! A host problem, as reported by `doctor`, `init` and `up`.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Problem {
    /// The check that found it, as `cgroups`.
    pub check: String,
    pub cause: String,
    /// The suggested fix. Empty if `cause` includes it.
    pub advice: String,
    /// Shell commands that fix it, one each.
    pub commands: Vec<String>,
    pub effect: Effect,
}

/// What does not work because of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Effect {
    /// Guests work, but not as well as they could.
    Degraded,
    /// Guests start, but do not reach the internet.
    NoInternet,
    /// Guests start, but may lack their network, or not reach the guests of other hosts.
    NoNetwork,
    NoVms,
    NoContainers,
    NoGuests,
}

impl Problem {
    pub fn new(check: &str, effect: Effect, cause: impl ToString) -> Self {
        Self {
            check: check.to_owned(),
            cause: cause.to_string(),
            advice: String::new(),
            commands: Vec::new(),
            effect,
        }
    }

    pub fn advise(mut self, advice: &str, commands: impl IntoIterator<Item = String>) -> Self {
        self.advice = advice.to_owned();
        self.commands = commands.into_iter().collect();
        self
    }
}
