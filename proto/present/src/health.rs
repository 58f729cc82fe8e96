//! Health check results and their JSON form.

pub mod billing;
pub mod cluster;
pub mod load;
pub mod problem;
pub mod speed;
pub mod upkeep;

use nube_proto::v1::{HostProblem, HostProblemEffect};
use serde_json::{Value as Json, json};

/// Ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Ok,
    /// Works, but needs attention.
    Warn,
    /// Broken, or about to break.
    Fail,
}

impl Verdict {
    pub fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Check {
    /// `client`, `cell`, `load`, `bill` or `host`.
    pub area: &'static str,
    pub name: String,
    pub verdict: Verdict,
    /// What was observed.
    pub found: String,
    /// The suggested fix; empty if the verdict is `Ok`.
    pub todo: String,
    /// Shell commands that apply the fix.
    pub commands: Vec<String>,
    /// The projects, servers or disks that it affects, in words. May be empty.
    pub affected: String,
    /// When the leader first found it; 0 if that is not known.
    pub since_ms: u64,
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
            affected: String::new(),
            since_ms: 0,
        }
    }

    /// Sets the projects, servers or disks that the problem affects.
    pub fn affecting(self, affected: String) -> Self {
        Self { affected, ..self }
    }

    /// The area for people. Programs read `cell` from the JSON.
    pub fn area_word(&self) -> String {
        self.area.replace("cell", "cluster")
    }

    /// Converts a problem that a host's own checks found.
    pub fn problem(area: &'static str, name: impl Into<String>, problem: &HostProblem) -> Self {
        let verdict = match problem.effect() {
            HostProblemEffect::Degraded => Verdict::Warn,
            _ => Verdict::Fail,
        };
        // Repeat the cause, because the table truncates `found`.
        let todo = match problem.advice.as_str() {
            "" => problem.cause.clone(),
            advice => format!("{}; {advice}", problem.cause),
        };
        Self {
            commands: problem.commands.clone(),
            ..Self::new(area, name, verdict, &problem.cause, todo)
        }
    }

    pub fn ok(area: &'static str, name: impl Into<String>, found: impl Into<String>) -> Self {
        Self::new(area, name, Verdict::Ok, found, "")
    }

    pub fn warn(
        area: &'static str,
        name: impl Into<String>,
        found: impl Into<String>,
        todo: impl Into<String>,
    ) -> Self {
        Self::new(area, name, Verdict::Warn, found, todo)
    }

    pub fn fail(
        area: &'static str,
        name: impl Into<String>,
        found: impl Into<String>,
        todo: impl Into<String>,
    ) -> Self {
        Self::new(area, name, Verdict::Fail, found, todo)
    }
}

/// Converts the hosts' report on their links, and adds the path MTU unless it has a problem.
pub fn links(report: &nube_proto::v1::UplinkCheck) -> Vec<Check> {
    let mut checks = Vec::from_iter(
        report
            .problems
            .iter()
            .map(|problem| Check::problem("load", &problem.check, problem)),
    );
    if report.path_mtu > 0 && checks.iter().all(|check| check.name != "path MTU") {
        checks.push(Check::ok(
            "load",
            "path MTU",
            format!("{} bytes between hosts", report.path_mtu),
        ));
    }
    checks
}

/// Returns a few names, and how many more there are.
pub fn named<'a>(names: impl Iterator<Item = &'a str>) -> String {
    const NAMED_MAX: usize = 5;
    let names: Vec<&str> = names.collect();
    let mut text = names.iter().take(NAMED_MAX).copied().collect::<Vec<_>>();
    let rest = format!("{} more", names.len().saturating_sub(NAMED_MAX));
    if names.len() > NAMED_MAX {
        text.push(&rest);
    }
    text.join(", ")
}

pub fn worst(checks: &[Check]) -> Verdict {
    let verdicts = checks.iter().map(|check| check.verdict);
    verdicts.max().unwrap_or(Verdict::Ok)
}

pub fn json(checks: &[Check]) -> Json {
    let check_json = |check: &Check| {
        json!({
            "area": check.area,
            "check": check.name,
            "verdict": check.verdict.word(),
            "found": check.found,
            "todo": check.todo,
            "commands": check.commands,
            "affected": check.affected,
            "since_ms": check.since_ms.to_string(),
        })
    };
    json!({
        "verdict": worst(checks).word(),
        "checks": checks.iter().map(check_json).collect::<Vec<_>>(),
    })
}
