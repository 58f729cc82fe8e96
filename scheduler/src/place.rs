//! The decision: filters, scores, one winner, and the reasons against the others.
//! `choose` only finds the winner, without allocating; `Fleet::place` must arrive at
//! the same one. `place` also returns everything that a dry run or a refusal shows.
//! Tests check that all three agree.

use std::cmp::Reverse;
use std::fmt;

use nube_types::{Name, NodeId};

use crate::filter::{Reason, fits, reasons};
use crate::model::{Host, Request};
use crate::score::{Census, Score, score};

/// Hosts that a summary names. More would not fit into a terminal or an error text.
pub const REFUSALS_SHOWN_MAX: usize = 8;

/// A host that fits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub host: NodeId,
    pub score: i64,
    pub parts: Score,
}

/// A host that does not fit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    pub host: NodeId,
    pub name: Name,
    /// Every reason; never empty.
    pub reasons: Vec<Reason>,
}

/// The winner, and everything that led to it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decision {
    /// The winner; `None` if no host fits.
    pub chosen: Option<NodeId>,
    /// The score of the winner; 0 if there is none.
    pub score: i64,
    /// Every host that fits, best first.
    pub candidates: Vec<Candidate>,
    /// Every host that does not fit, ordered by id.
    pub refused: Vec<Refusal>,
}

/// The position of the best host in `hosts`, and its score. Between equal scores the
/// lowest id wins, whatever the order of `hosts`.
pub fn choose(hosts: &[Host], request: &Request) -> Option<(usize, Score)> {
    let census = Census::of(hosts, request);
    hosts
        .iter()
        .enumerate()
        .filter(|(_, host)| fits(host, request))
        .map(|(ordinal, host)| (ordinal, host.id, score(host, request, census)))
        .max_by_key(|(_, id, score)| (score.total(), Reverse(*id)))
        .map(|(ordinal, _, score)| (ordinal, score))
}

/// Decides and gives all reasons. The order of `hosts` does not matter.
pub fn place(hosts: &[Host], request: &Request) -> Decision {
    let census = Census::of(hosts, request);
    let mut candidates = Vec::new();
    let mut refused = Vec::new();
    for host in hosts {
        if fits(host, request) {
            let parts = score(host, request, census);
            candidates.push(Candidate {
                host: host.id,
                score: parts.total(),
                parts,
            });
        } else {
            let reasons = reasons(host, request);
            refused.push(Refusal {
                host: host.id,
                name: host.name.clone(),
                reasons,
            });
        }
    }
    candidates.sort_by_key(|candidate| (Reverse(candidate.score), candidate.host));
    refused.sort_by_key(|refusal| refusal.host);
    let best = candidates.first();
    Decision {
        chosen: best.map(|candidate| candidate.host),
        score: best.map_or(0, |candidate| candidate.score),
        candidates,
        refused,
    }
}

/// The decision about one host, in the form that the API shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdict<'a> {
    pub host: NodeId,
    pub chosen: bool,
    /// `None` for a host that does not fit.
    pub score: Option<Score>,
    /// Why the host does not fit; empty if it does.
    pub reasons: &'a [Reason],
}

impl Verdict<'_> {
    /// The first reason as one word; empty for a host that fits.
    pub fn refused_for(&self) -> &'static str {
        self.reasons.first().map_or("", Reason::word)
    }
}

impl fmt::Display for Verdict<'_> {
    /// Prints the score with its parts, or all reasons with their numbers.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.score {
            Some(score) => write!(f, "{score}"),
            None => write_reasons(f, self.reasons),
        }
    }
}

impl Decision {
    /// All hosts: first the chosen one, then the others that fit, best first, then
    /// those that do not fit, by id.
    pub fn verdicts(&self) -> impl Iterator<Item = Verdict<'_>> {
        let fitting = self.candidates.iter().map(|candidate| Verdict {
            host: candidate.host,
            chosen: self.chosen == Some(candidate.host),
            score: Some(candidate.parts),
            reasons: &[],
        });
        let refused = self.refused.iter().map(|refusal| Verdict {
            host: refusal.host,
            chosen: false,
            score: None,
            reasons: &refusal.reasons,
        });
        fitting.chain(refused)
    }

    /// The refusals as text for a user: one line per host, at most `REFUSALS_SHOWN_MAX`
    /// of them, and one more that counts the rest.
    pub fn summary(&self) -> Summary<'_> {
        Summary(self)
    }
}

/// Prints the refusals of a decision; see `Decision::summary`.
#[derive(Debug, Clone, Copy)]
pub struct Summary<'a>(&'a Decision);

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let refused = &self.0.refused;
        if refused.is_empty() && self.0.chosen.is_none() {
            return f.write_str("there are no hosts");
        }
        for (ordinal, refusal) in refused.iter().take(REFUSALS_SHOWN_MAX).enumerate() {
            let separator = if ordinal == 0 { "" } else { "\n" };
            write!(f, "{separator}{refusal}")?;
        }
        match refused.len().saturating_sub(REFUSALS_SHOWN_MAX) {
            0 => Ok(()),
            1 => f.write_str("\nand 1 more host"),
            more => write!(f, "\nand {more} more hosts"),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.name)?;
        write_reasons(f, &self.reasons)
    }
}

fn write_reasons(f: &mut fmt::Formatter<'_>, reasons: &[Reason]) -> fmt::Result {
    for (ordinal, reason) in reasons.iter().enumerate() {
        let separator = if ordinal == 0 { "" } else { "; " };
        write!(f, "{separator}{reason}")?;
    }
    Ok(())
}
