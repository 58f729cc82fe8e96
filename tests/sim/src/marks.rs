//! Coverage counters for faults and notable situations. If no seed reaches a situation, the
//! simulator does not test it.

use std::collections::BTreeMap;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(BTreeMap<&'static str, u64>);

impl Marks {
    pub fn hit(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    pub fn count(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or_default()
    }

    pub fn add(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            *self.0.entry(name).or_default() += count;
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(name, count)| (*name, *count))
    }
}

/// Situations that some passing run must reach. The report lists those that no seed reached.
pub const SOMETIMES: &[&str] = &[
    "a VM stayed paused to the end",
    "a call waited for the cluster version",
    "a paused VM resumed",
    "a call was forwarded to the leader",
    "a call was repeated under its request id",
    "a deposed leader was asked to read",
    "a follower was restored by snapshot",
    "a host compared its digest",
    "a lease ran out and its guest was ended",
    "a log waited for disk space",
    "a member that lost its memory stayed out",
    "a newcomer became a voter",
    "a process ended because its disk failed",
    "a silent host was fenced",
    "an instance of a lost host was replaced",
    "replicated time caught up in one step",
    "a launch was refused for capacity",
    "a launch was refused for quota",
    "a mutation had an unknown outcome",
    "a placement was stale and chosen again",
    "a removed host was rejected",
    "a removed member ended",
    "a repeated request got its first answer",
    "a restart came back from the store",
    "a restart replayed the log from a snapshot",
    "a watcher hit a compacted revision",
    "a watcher resumed on another controller",
    "leadership was handed over",
    "the leader crashed",
    "the log was compacted",
    "a hard limit stopped instances",
    "a guest was billed while it shut down",
    "a guest fell asleep",
    "a guest woke",
    "a guest slept or woke without a leader",
    "a spending limit refused a call",
    "a month was sealed",
    "an invoice was issued",
    "an invoice was credited",
    "rows were archived",
    "a webhook delivery failed",
    "labels were changed",
    "earlier labels were archived",
    "delete protection refused a call",
    "an instance expired",
    "an instance was rebuilt",
    "a disc or a rescue system was changed",
    "an SSH key was revoked",
    "a host reported on SSH keys",
    "a project was onboarded",
    "a login session was ended",
    "a group replaced a member",
    "a new member of a group failed",
    "a group was scaled automatically",
    "a group was blocked",
    "an operation was cancelled",
    "a move failed",
    "a backup failed",
    "an instance moved live",
    "an instance moved cold",
    "a volume moved alone",
    "a scheduled backup was made",
    "a backup was made on request",
    "a backup was restored",
    "a volume was changed",
    "a volume was deleted",
    "a volume was attached",
    "a volume was detached",
    "an instance was launched with a volume",
    "a host was evacuated",
    "a backup was deleted",
    "a restore failed",
    "an instance was restored in place",
    "an instance was recovered on request",
    "an instance was restored after its long lease",
    "a long lease expired",
    "a host was recovered",
    "a displaced disk became a volume",
    "a host got its directory back",
    "a host was recovered in place",
    "a missing disk was reported",
    "a newer copy was adopted",
    "a second copy was kept",
    "a spare copy was discarded",
    "an unknown disk was discarded",
    "a volume's restore was started",
    "a backup was damaged",
    "a backup was acknowledged",
    "a Ceph volume's old writer was fenced",
    "a frozen VM resumed at its source",
    "a resource was created with labels",
    "a subnet's public addresses were switched",
    "rules were changed in one step",
    "a gateway was created",
    "a gateway was attached",
    "a gateway was deleted",
    "a default route was set",
    "a subnet got a route table",
    "a route table was deleted",
    "a port was exposed",
    "a name was published",
    "a load balancer was changed",
    "a member answered on its ready port",
    "the uplink was changed",
    "a NAT gateway was changed",
    "a prefix list was changed",
    "a launch created a volume",
    "a type alias was changed",
    "an instance was launched in a network without a first subnet",
    "an instance got a public address at launch",
    "a segment was created",
    "a segment was deleted",
    "an instance was launched on a segment",
    "a cable was changed",
    "a lab was brought up",
    "a student's lab was brought up",
    "a lab was reset",
    "a lab was woken",
    "a lab was put to sleep",
    "a lab was stopped",
    "a lab was deleted",
    "a server of a lab became idle",
    "the settings for labs were changed",
];
