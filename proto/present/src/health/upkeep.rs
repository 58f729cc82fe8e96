//! Checks of work that fails without a client that would notice: backups, stored files,
//! certificates and messages. Only the leader has their facts. Performs no I/O.

use nube_proto::v1::ClusterBackupSchedule;
use nube_proto::v1::SharedDomain;

use super::{Check, named};
use crate::text::{plural, time};

const AREA: &str = "cell";
const DISK_BACKUPS: &str = "disk backups";
const DAMAGED_FILES: &str = "damaged files";
const CLUSTER_BACKUPS: &str = "cluster backups";
const WEBHOOKS: &str = "webhooks";
const HEARTBEAT: &str = "heartbeat";
pub const CA_CERTIFICATE: &str = "cluster's CA";
const CA_ROTATION: &str = "CA rotation";
const CUT_OFF_HOSTS: &str = "cut-off hosts";
pub const API_CERTIFICATE: &str = "API certificate";
pub const WILDCARD_CERTIFICATE: &str = "names' certificate";
const PUBLISHED_NAMES: &str = "published names";
const UNRESTORABLE: &str = "servers without backups";
const BACKGROUND_WORK: &str = "background work: ";
const DISKS_OF: &str = "disks of ";
const COPIES_ON: &str = "copies on ";
/// The name of each check here begins with one of these.
pub(super) const NAMES: [&str; 15] = [
    CUT_OFF_HOSTS,
    CA_ROTATION,
    DISK_BACKUPS,
    DAMAGED_FILES,
    CLUSTER_BACKUPS,
    WEBHOOKS,
    HEARTBEAT,
    CA_CERTIFICATE,
    API_CERTIFICATE,
    WILDCARD_CERTIFICATE,
    PUBLISHED_NAMES,
    UNRESTORABLE,
    BACKGROUND_WORK,
    DISKS_OF,
    COPIES_ON,
];
/// Three weeks leave time to get a new certificate.
const CERTIFICATE_WARNING_MS: u64 = 21 * 86_400_000;

/// Warns of failing backup schedules. `failing` has each one's disk, as `PROJECT/NAME`, and its problem.
pub fn disk_backups(failing: &[(String, String)]) -> Option<Check> {
    let (_, first_problem) = failing.first()?;
    let found = format!(
        "{} failing: {first_problem}",
        plural(failing.len(), "schedule")
    );
    let todo = "`cloudctl backup schedules --project NAME` shows the causes";
    let disks = named(failing.iter().map(|(disk, _)| disk.as_str()));
    Some(Check::warn(AREA, DISK_BACKUPS, found, todo).affecting(disks))
}

/// Reports `count` files without an intact copy. `users` are the images and backups that need them.
pub fn damaged_files(count: usize, users: &[String]) -> Option<Check> {
    let found = format!(
        "no controller has an intact copy of {}",
        plural(count, "file")
    );
    let todo = "mount the target of the cluster's backups, from which Nube repairs them; or import \
                the images again, and take new backups";
    let users = named(users.iter().map(String::as_str));
    (count > 0).then(|| Check::fail(AREA, DAMAGED_FILES, found, todo).affecting(users))
}

/// Returns a check if the cluster's own backups are paused, or the last attempt has failed.
pub fn cluster_backups(schedule: &ClusterBackupSchedule) -> Option<Check> {
    if schedule.paused {
        let todo = "unless this cluster is a trial, run `cloudctl cluster backup-schedule resume`";
        return Some(Check::warn(
            AREA,
            CLUSTER_BACKUPS,
            "paused since the restore",
            todo,
        ));
    }
    let newest = match schedule.last_backup_at_ms {
        0 => "there is no complete backup".to_owned(),
        at_ms => format!("the newest complete backup is of {}", time(at_ms)),
    };
    let todo = format!("{newest}; remove the cause, and the leader tries again within 10 minutes");
    (!schedule.problem.is_empty())
        .then(|| Check::fail(AREA, CLUSTER_BACKUPS, &schedule.problem, todo))
}

/// Returns a check if the certificate with this name has expired, or does so soon.
pub fn certificate(name: &str, expires_at_ms: u64, now_ms: u64, todo: &str) -> Option<Check> {
    let end = time(expires_at_ms);
    match expires_at_ms.saturating_sub(now_ms) {
        0 => Some(Check::fail(AREA, name, format!("expired at {end}"), todo)),
        1..CERTIFICATE_WARNING_MS => {
            Some(Check::warn(AREA, name, format!("expires at {end}"), todo))
        }
        _ => None,
    }
}

/// Describes a rotation of the CA that cannot finish by itself.
pub fn ca_rotation(is_after_leak: bool) -> Check {
    let todo = "`cloudctl cluster ca` shows what is left to do";
    match is_after_leak {
        true => Check::fail(AREA, CA_ROTATION, "the leaked CA is still accepted", todo),
        false => Check::warn(
            AREA,
            CA_ROTATION,
            "some machines still use the old CA",
            todo,
        ),
    }
}

/// Fails if hosts have missed a rotation of the CA. They look lost, but must not be recovered.
pub fn cut_off_hosts(hosts: &[&str]) -> Option<Check> {
    let found = "their certificates are from a CA that was replaced";
    let todo = "join them again, as `cloudctl cluster ca` says; they need no recovery";
    let check = Check::fail(AREA, CUT_OFF_HOSTS, found, todo);
    (!hosts.is_empty()).then(|| check.affecting(named(hosts.iter().copied())))
}

/// Warns of the cluster's webhooks with undelivered messages. `failing` has each name and last error.
pub fn webhooks(failing: &[(String, String)]) -> Option<Check> {
    let (_, first_error) = failing.first()?;
    let names = named(failing.iter().map(|(name, _)| name.as_str()));
    let todo = "repair the receiver, or delete the webhook; see `cloudctl webhook list`";
    Some(Check::warn(
        AREA,
        WEBHOOKS,
        format!("{names}: {first_error}"),
        todo,
    ))
}

/// Warns if the leader's calls of the heartbeat URL are paused or fail.
pub fn heartbeat(is_paused: bool, error: Option<&str>) -> Option<Check> {
    let (found, todo) = match (is_paused, error) {
        (true, _) => (
            "paused since the restore",
            "unless this cluster is a trial, set the URL again with `cloudctl site set --heartbeat`",
        ),
        (false, Some(error)) => (error, "check the URL, and the leader's way to it"),
        (false, None) => return None,
    };
    Some(Check::warn(AREA, HEARTBEAT, found, todo))
}

/// Returns the problem of one of the leader's loops that has had no success for minutes.
pub fn failing_loop(name: &str, failures: u32, last_cause: &str) -> Check {
    let found = format!("has failed {failures} times in a row: {last_cause}");
    let todo = "remove the cause, and it continues by itself; the leader's log has the details";
    Check::warn(AREA, format!("{BACKGROUND_WORK}{name}"), found, todo)
}

/// Returns the most serious problem of the published names. `has_edge` is whether the proxy's host
/// answers. `failing` has each name whose certificate orders fail, with its problem.
pub fn published_names(
    domain: &SharedDomain,
    has_edge: bool,
    failing: &[(String, String)],
) -> Option<Check> {
    if !has_edge && domain.published_names > 0 {
        let (found, repair) = match domain.node.as_str() {
            "" => ("the host that served them was removed".to_owned(), ""),
            node => (
                format!("host `{node}`, which serves them, does not answer"),
                "bring it back, or ",
            ),
        };
        let todo = format!(
            "{repair}lead the domain to another host and run `cloudctl uplink set-domain {} --node HOST`",
            domain.name
        );
        return Some(Check::fail(AREA, PUBLISHED_NAMES, found, todo));
    }
    if !domain.problem.is_empty() {
        let found = format!("no certificate can be ordered: {}", domain.problem);
        let todo = "the orders are repeated; with a wildcard certificate, most names need none";
        return Some(Check::warn(AREA, PUBLISHED_NAMES, found, todo));
    }
    let (_, first_problem) = failing.first()?;
    let found = format!(
        "orders fail for {}: {first_problem}",
        plural(failing.len(), "name")
    );
    let todo = "check the domain's wildcard record, and that port 80 of its host is open";
    let names = named(failing.iter().map(|(name, _)| name.as_str()));
    Some(Check::warn(AREA, PUBLISHED_NAMES, found, todo).affecting(names))
}

/// Fails if a host lacks disks that it has had.
pub fn missing_disks(host: &str, disks: &[String]) -> Option<Check> {
    let todo = format!(
        "if their files can come back, put them in place, and they continue; otherwise `cloudctl \
         node recover {host}` restores those with a backup, and their owners must delete the rest"
    );
    let check = Check::fail(AREA, format!("{DISKS_OF}{host}"), "they are missing", todo);
    (!disks.is_empty()).then(|| check.affecting(named(disks.iter().map(String::as_str))))
}

/// Warns if a host has copies of disks that the cluster places elsewhere.
pub fn stray_copies(host: &str, disks: &[String]) -> Option<Check> {
    let found = "it has copies of disks that the cluster places elsewhere, which may be the newest";
    let todo = "`cloudctl cluster differences` compares them, and says how to settle each";
    let check = Check::warn(AREA, format!("{COPIES_ON}{host}"), found, todo);
    (!disks.is_empty()).then(|| check.affecting(named(disks.iter().map(String::as_str))))
}

/// Warns of servers with the policy `restore` that have nothing to be restored from.
pub fn unrestorable(servers: &[String]) -> Option<Check> {
    let found = "they should be restored when their host fails, but have no backup";
    let todo = "give each a schedule with `cloudctl backup schedule`";
    let check = Check::warn(AREA, UNRESTORABLE, found, todo);
    (!servers.is_empty()).then(|| check.affecting(named(servers.iter().map(String::as_str))))
}
