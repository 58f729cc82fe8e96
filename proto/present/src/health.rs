//! One check: what was looked at, what was found, what to do. And all of them
//! for people and for programs.

pub mod cluster;
pub mod load;

use nube_proto::v1::{HostProblem, HostProblemEffect};
use serde_json::{Value as Json, json};

/// How a check ended. Ordered: the last is the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// As it should be.
    Ok,
    /// It works, and should not stay so.
    Warn,
    /// Something does not work, or soon will not.
    Fail,
}

impl Verdict {
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }
}

/// One line of the answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// `client`, `cell`, `load` or `host`.
    pub area: &'static str,
    /// What was looked at.
    pub name: String,
    /// How it is.
    pub verdict: Verdict,
    /// What was found, with numbers.
    pub found: String,
    /// What to do; empty when all is well.
    pub todo: String,
    /// Shell commands that do it, one each.
    pub commands: Vec<String>,
}

impl Check {
    fn new(
        area: &'static str,
        name: impl Into<String>,
        verdict: Verdict,
        found: impl Into<String>,
        todo: impl Into<String>,
    ) -> Self {
        Self {
            area,
            name: name.into(),
            verdict,
            found: found.into(),
            todo: todo.into(),
            commands: Vec::new(),
        }
    }

    /// What a host's own checks found.
    pub fn problem(area: &'static str, name: impl Into<String>, problem: &HostProblem) -> Self {
        let verdict = match problem.effect() {
            HostProblemEffect::Degraded => Verdict::Warn,
            _ => Verdict::Fail,
        };
        // The table cuts what was found.
        let todo = match problem.advice.as_str() {
            "" => problem.cause.clone(),
            advice => format!("{}; {advice}", problem.cause),
        };
        Self {
            commands: problem.commands.clone(),
            ..Self::new(area, name, verdict, &problem.cause, todo)
        }
    }

    /// All is well.
    pub fn ok(area: &'static str, name: impl Into<String>, found: impl Into<String>) -> Self {
        Self::new(area, name, Verdict::Ok, found, "")
    }

    /// It works, and should not stay so.
    pub fn warn(
        area: &'static str,
        name: impl Into<String>,
        found: impl Into<String>,
        todo: impl Into<String>,
    ) -> Self {
        Self::new(area, name, Verdict::Warn, found, todo)
    }

    /// Something does not work.
    pub fn fail(
        area: &'static str,
        name: impl Into<String>,
        found: impl Into<String>,
        todo: impl Into<String>,
    ) -> Self {
        Self::new(area, name, Verdict::Fail, found, todo)
    }
}

/// The worst of all.
pub fn worst(checks: &[Check]) -> Verdict {
    let verdicts = checks.iter().map(|check| check.verdict);
    verdicts.max().unwrap_or(Verdict::Ok)
}

/// For programs.
pub fn json(checks: &[Check]) -> Json {
    let one = |check: &Check| {
        json!({
            "area": check.area,
            "check": check.name,
            "verdict": check.verdict.word(),
            "found": check.found,
            "todo": check.todo,
            "commands": check.commands,
        })
    };
    json!({
        "verdict": worst(checks).word(),
        "checks": checks.iter().map(one).collect::<Vec<_>>(),
    })
}
