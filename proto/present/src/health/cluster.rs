//! Health checks that compare the controllers' responses. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};

use nube_os::space::Space;
use nube_proto::v1::Node;
use nube_proto::v1::{Cluster, Member, MemberRole};

use super::{Check, Verdict};
use crate::text::{plural, time};

const AREA: &str = "cell";
/// Allows for the `date` header's resolution of one second.
const SKEW_MS_MAX: i64 = 2_500;
/// Join tokens last ten minutes, and billing uses the controllers' agreed time.
const SKEW_MS_BAD: i64 = 60_000;
/// A member that lags further does not count towards the failure tolerance.
const LAG_MAX: u64 = 1_000;
/// Latency above this slows down every call.
const ANSWER_MS_MAX: u64 = 500;

/// The result of querying one controller.
#[derive(Debug, Clone)]
pub struct Answer {
    /// As in `client.toml`.
    pub address: String,
    /// Its report, or why the query failed.
    pub said: Result<Reply, String>,
}

/// A controller's report about itself.
#[derive(Debug, Clone)]
pub struct Reply {
    /// Its most recent local view.
    pub cluster: Cluster,
    /// State hashes by log index, from all rounds.
    pub hashes: BTreeMap<u64, String>,
    /// Its clock minus ours.
    pub skew_ms: Option<i64>,
    /// Latency of the fastest response.
    pub took_ms: u64,
}

pub fn check(answers: &[Answer]) -> Vec<Check> {
    let mut checks: Vec<Check> = answers.iter().map(controller).collect();
    checks.push(leader(answers));
    checks.push(hashes(answers));
    checks.extend(quorum(answers));
    checks.extend(best_view(answers).and_then(cluster_time));
    checks
}

/// Whether reads that need a leader can be tried.
pub fn can_read(answers: &[Answer]) -> bool {
    replies(answers).any(|reply| reply.cluster.leader_id != 0)
}

fn replies(answers: &[Answer]) -> impl Iterator<Item = &Reply> {
    answers
        .iter()
        .filter_map(|answer| answer.said.as_ref().ok())
}

/// Checks one controller's reachability, clock, version and latency, and reports the first problem.
fn controller(answer: &Answer) -> Check {
    let reply = match &answer.said {
        Ok(reply) => reply,
        Err(reason) => {
            let name = format!("controller {}", answer.address);
            let todo = "check its log, and start it with `systemctl start cloud-controller`, or in a trial cluster with `cloudctl up`";
            return Check::fail(AREA, name, reason.as_str(), todo);
        }
    };
    let cluster = &reply.cluster;
    let name = format!("controller {}", cluster.answered_by);
    let client_version = env!("CARGO_PKG_VERSION");
    let skew = reply.skew_ms.unwrap_or_default();
    let found = format!(
        "{} ms, version {}, term {}, entry {}, clock {:+.0} s",
        reply.took_ms,
        cluster.version,
        cluster.term,
        cluster.applied_index,
        // Adding 0.0 turns -0 into +0.
        (skew as f64 / 1_000.0).round() + 0.0,
    );
    if skew.abs() > SKEW_MS_BAD {
        let todo = "set the clocks (NTP): certificates, tokens and the bill follow them";
        return Check::fail(AREA, name, found, todo);
    }
    if skew.abs() > SKEW_MS_MAX {
        return Check::warn(AREA, name, found, "synchronize the clocks with NTP");
    }
    if nube_os::version::release(&cluster.version) != client_version {
        let todo = format!("finish the upgrade: this cloudctl is {client_version}");
        return Check::warn(AREA, name, found, todo);
    }
    if reply.took_ms > ANSWER_MS_MAX {
        return Check::warn(AREA, name, found, "check its load and the network");
    }
    Check::ok(AREA, name, found)
}

/// Checks that all controllers name the same leader in the same term. The ID 0 means no leader.
fn leader(answers: &[Answer]) -> Check {
    let name = "leader";
    let leaders_and_terms: BTreeSet<(u64, u64)> = replies(answers)
        .map(|reply| (reply.cluster.leader_id, reply.cluster.term))
        .collect();
    let text = leaders_and_terms.iter().map(|(leader, term)| match leader {
        0 => format!("none in term {term}"),
        leader => format!("{leader} in term {term}"),
    });
    let text = text.collect::<Vec<_>>().join(", ");
    let ids: BTreeSet<u64> = leaders_and_terms
        .iter()
        .map(|(leader, _)| *leader)
        .collect();
    let some_lack_a_leader = ids.contains(&0);
    match (some_lack_a_leader, ids.len(), leaders_and_terms.len()) {
        (_, 0, _) => Check::fail(
            AREA,
            name,
            "no controller answered",
            "start the controllers",
        ),
        (true, 1, _) => {
            let todo = "a majority of the controllers must run and reach each other";
            Check::fail(AREA, name, text, todo)
        }
        (false, 1, 1) => Check::ok(AREA, name, text),
        _ => {
            let todo = "an election may be going on: run this again; if it stays, look at the \
                        network between the controllers";
            Check::warn(AREA, name, text, todo)
        }
    }
}

/// Replicas at the same log index must have the same state hash.
fn hashes(answers: &[Answer]) -> Check {
    let name = "state hash";
    // This maps a log index to the hashes seen there, and each hash to the members that have it.
    let mut by_index: BTreeMap<u64, BTreeMap<&str, Vec<u64>>> = BTreeMap::new();
    for reply in replies(answers) {
        for (index, hash) in &reply.hashes {
            let members = by_index.entry(*index).or_default();
            let members = members.entry(hash).or_default();
            members.push(reply.cluster.answered_by);
        }
    }
    if let Some((index, split)) = by_index.iter().find(|(_, hashes)| hashes.len() > 1) {
        let part = |(hash, members): (&&str, &Vec<u64>)| {
            format!("{} on {members:?}", hash.get(..8).unwrap_or(hash))
        };
        let parts = split.iter().map(part).collect::<Vec<_>>().join(", ");
        let todo = "stop what differs from the others, keep its directory for a report, and \
                    replace the member";
        return Check::fail(AREA, name, format!("entry {index}: {parts}"), todo);
    }
    let reply_count = replies(answers).count();
    let newest_common = by_index.iter().rev().find(|(_, hashes)| {
        let members: usize = hashes.values().map(Vec::len).sum();
        members == reply_count && reply_count > 0
    });
    match newest_common {
        Some((index, _)) => {
            let controllers = plural(reply_count, "controller");
            Check::ok(
                AREA,
                name,
                format!("equal on {controllers} at entry {index}"),
            )
        }
        None => {
            let found = format!(
                "{} not observed at a common entry",
                plural(reply_count, "controller")
            );
            let todo = "run this again; a member that stays behind is listed above";
            Check::warn(AREA, name, found, todo)
        }
    }
}

/// The leader's view if it answered, because it knows the newest membership.
pub fn best_view(answers: &[Answer]) -> Option<&Cluster> {
    let views = replies(answers).map(|reply| &reply.cluster);
    views.max_by_key(|view| (view.answered_by == view.leader_id, view.applied_index))
}

/// Returns whether the member counts towards the quorum.
pub fn votes(member: &Member) -> bool {
    member.role() != MemberRole::Learner && !member.joining
}

/// What is known about a member. A follower knows nothing about the other followers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// With the log entries that it lacks, if they are known.
    Up(Option<u64>),
    Silent,
    Unknown,
}

impl Standing {
    /// Whether the member counts towards the failure tolerance.
    pub fn is_good(self) -> bool {
        matches!(self, Self::Up(lag) if lag <= Some(LAG_MAX))
    }
}

/// Returns a member's state from its own reply or, without one, from what `view` knows about it.
pub fn standing(answers: &[Answer], view: &Cluster, member: &Member) -> Standing {
    let behind = |index| Standing::Up(Some(view.commit_index.saturating_sub(index)));
    let is_leaders_view = view.answered_by == view.leader_id;
    let was_asked = answers
        .iter()
        .any(|answer| answer.address == member.address);
    match replies(answers).find(|reply| reply.cluster.answered_by == member.id) {
        Some(reply) => behind(reply.cluster.applied_index),
        None if is_leaders_view && member.reachable => behind(member.matched_index),
        None if is_leaders_view || was_asked => Standing::Silent,
        None if member.reachable => Standing::Up(None),
        None => Standing::Unknown,
    }
}

/// Like [`margin`], for a client that may not reach every controller.
pub fn known_margin(answers: &[Answer], view: &Cluster) -> Check {
    let voters = view.members.iter().filter(|member| votes(member));
    let standings: Vec<Standing> = voters
        .map(|member| standing(answers, view, member))
        .collect();
    if view.leader_id != 0 && standings.contains(&Standing::Unknown) {
        let found = format!(
            "a majority follows controller {}; only that one knows the state of all",
            view.leader_id
        );
        return Check::ok(AREA, "quorum", found);
    }
    let is_good = |standing: &&Standing| standing.is_good();
    margin(standings.len(), standings.iter().filter(is_good).count())
}

/// Replaces [`check`] inside a controller, which can query only itself.
pub fn check_inside(answers: &[Answer]) -> Vec<Check> {
    let mut checks: Vec<Check> = answers.iter().map(controller).collect();
    checks.push(leader(answers));
    checks.extend(best_view(answers).map(|view| known_margin(answers, view)));
    checks.extend(best_view(answers).and_then(cluster_time));
    checks
}

/// Returns whether a controller shares a machine with a host, going by its name or its address.
pub fn runs_on(member: &Member, node: &Node) -> bool {
    let has_address = |address: &str| {
        let host = address.rsplit_once(':').map(|(host, _)| host);
        host.is_some_and(|host| host == node.overlay_address || host == node.name)
    };
    member.name == node.name || has_address(&member.address) || has_address(&member.agent_address)
}

/// Returns the problems of the controllers in the leader's view. A controller may be down while it
/// is on one of the hosts `excused`.
pub fn problems(view: &Cluster, excused: &[&Node]) -> Vec<Check> {
    let mut checks = Vec::from_iter(cluster_time(view));
    let voters = view.members.iter().filter(|member| votes(member));
    let answering = voters.clone().filter(|voter| voter.reachable).count();
    let tolerance = margin(voters.count(), answering).found;
    for member in view.members.iter().filter(|member| !member.leaving) {
        let name = format!("controller {}", member.id);
        let space = Space {
            free_mib: member.free_disk_mib,
            size_mib: member.disk_mib,
        };
        if let Some(found) = space.shortage() {
            let todo = format!(
                "free space on {}: a full disk stops its log",
                member.address
            );
            let verdict = if space.is_full() {
                Verdict::Fail
            } else {
                Verdict::Warn
            };
            checks.push(Check::new(
                AREA,
                format!("{name}: disk space"),
                verdict,
                found,
                todo,
            ));
        }
        if !member.reachable && !excused.iter().any(|node| runs_on(member, node)) {
            let found = format!("down: {} does not answer; {tolerance}", member.address);
            let todo = "start it, or replace it when its disk is lost; if it has moved, run \
                        `cloudctl cluster set-address`";
            let verdict = if votes(member) {
                Verdict::Fail
            } else {
                Verdict::Warn
            };
            checks.push(Check::new(AREA, name, verdict, found, todo));
        }
    }
    checks
}

/// Returns a check if cluster time is off or has skipped ahead. It stands still without a leader,
/// and 0.2.0 sends no clock, so neither case counts as off.
fn cluster_time(view: &Cluster) -> Option<Check> {
    const NAME: &str = "cluster time";
    let now = time(view.time_ms);
    let clock = time(view.clock_ms);
    let is_off = view.time_ms.abs_diff(view.clock_ms) > SKEW_MS_BAD.unsigned_abs();
    if is_off && view.leader_id != 0 && view.clock_ms != 0 {
        let todo = match view.time_ms > view.clock_ms {
            true => {
                "it never goes back, and runs at half speed until the clock has caught up; \
                     if the clock is right, restore a backup from before the error"
            }
            false => "it catches up at 1.5 times the speed; restarting the controllers skips ahead",
        };
        let found = format!("{now}, but the controller's clock shows {clock}");
        return Some(Check::fail(AREA, NAME, found, todo));
    }
    (view.unconfirmed_since_ms != 0).then(|| {
        let found = format!("skipped from {} to {now}", time(view.unconfirmed_since_ms));
        let todo = "no month closes, no spending limit acts and no instance expires; synchronize \
                    the clocks, or if that time is right, run `cloudctl cluster confirm-clock`";
        Check::warn(AREA, NAME, found, todo)
    })
}

/// Returns a check for each voter with a problem, and then the failure tolerance of the cluster.
fn quorum(answers: &[Answer]) -> Vec<Check> {
    let Some(view) = best_view(answers) else {
        return Vec::new();
    };
    let voters: Vec<&Member> = view.members.iter().filter(|member| votes(member)).collect();
    let newest = replies(answers)
        .map(|reply| reply.cluster.commit_index)
        .max();
    let newest = newest.unwrap_or_default();
    let mut checks = Vec::new();
    let mut healthy = 0_usize;
    for voter in &voters {
        let voter_reply = replies(answers).find(|reply| reply.cluster.answered_by == voter.id);
        let behind = voter_reply.map(|reply| newest.saturating_sub(reply.cluster.applied_index));
        match behind {
            Some(behind) if behind <= LAG_MAX => healthy += 1,
            Some(behind) => {
                let found = format!("{behind} entries behind");
                let todo = "let it catch up; when it does not, look at its disk and its log";
                checks.push(Check::warn(
                    AREA,
                    format!("member {}", voter.id),
                    found,
                    todo,
                ));
            }
            None if voter.reachable => {
                healthy += 1;
                let found = format!(
                    "{}: the leader reaches it, this client does not",
                    voter.address
                );
                let todo = "add it to `endpoints` in client.toml, or make it reachable";
                checks.push(Check::warn(
                    AREA,
                    format!("member {}", voter.id),
                    found,
                    todo,
                ));
            }
            // Already reported by `controller`, with the reason.
            None if answers.iter().any(|answer| answer.address == voter.address) => {}
            None => {
                let found = format!("{}: silent", voter.address);
                let todo = "start it, or replace it when its disk is lost";
                checks.push(Check::fail(
                    AREA,
                    format!("member {}", voter.id),
                    found,
                    todo,
                ));
            }
        }
    }
    checks.push(margin(voters.len(), healthy));
    checks
}

/// How many more controller failures the cluster tolerates.
pub fn margin(voters: usize, good: usize) -> Check {
    let name = "quorum";
    let majority = voters / 2 + 1;
    let verb = if majority == 1 { "is" } else { "are" };
    let found = format!("{good} of {voters} controllers are healthy, {majority} {verb} needed");
    match good.checked_sub(majority) {
        None => {
            let todo = "writes have stopped: bring controllers back, or restore a backup";
            Check::fail(AREA, name, found, todo)
        }
        Some(0) if voters == 1 => {
            let todo = "any failure stops it and may lose data: run three controllers";
            Check::warn(AREA, name, found, todo)
        }
        Some(0) if good == voters => {
            let todo = "one failure stops writes: add a controller";
            Check::warn(AREA, name, found, todo)
        }
        Some(0) => {
            let todo = "one more failure stops writes: bring the others back now";
            Check::warn(AREA, name, found, todo)
        }
        Some(spare) => {
            let survives = plural(spare, "failure");
            Check::ok(AREA, name, format!("{found}: survives {survives}"))
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::health::Verdict;

    /// Three members, of which only controller 1 is asked.
    fn seen(leader_id: u64, reachable: [bool; 3]) -> (Vec<Standing>, Verdict) {
        let member = |(id, reachable)| Member {
            id,
            reachable,
            matched_index: 7,
            ..Member::default()
        };
        let view = Cluster {
            members: (1..).zip(reachable).map(member).collect(),
            answered_by: 1,
            leader_id,
            commit_index: 10,
            applied_index: 10,
            ..Cluster::default()
        };
        let answers = [Answer {
            address: "this controller".into(),
            said: Ok(Reply {
                cluster: view.clone(),
                hashes: BTreeMap::new(),
                skew_ms: None,
                took_ms: 0,
            }),
        }];
        let standings = view
            .members
            .iter()
            .map(|member| standing(&answers, &view, member));
        (standings.collect(), known_margin(&answers, &view).verdict)
    }

    #[test]
    fn one_controller_reports_only_what_it_knows() {
        use Standing::{Silent, Unknown, Up};
        let own = Up(Some(0));
        let leader = seen(1, [true, true, false]);
        assert_eq!(leader, (vec![own, Up(Some(3)), Silent], Verdict::Warn));
        let follower = seen(2, [true, true, false]);
        assert_eq!(follower, (vec![own, Up(None), Unknown], Verdict::Ok));
        let alone = seen(0, [true, false, false]);
        assert_eq!(alone, (vec![own, Unknown, Unknown], Verdict::Fail));
    }
}
