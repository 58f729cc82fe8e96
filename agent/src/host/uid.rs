//! Allocates one uid per instance, so that a compromised QEMU cannot reach the processes, sockets
//! or files of others. A uid never identifies a guest's processes: its cgroup does.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use nube_os::problem::{Effect, Problem};
use nube_os::user_ids::{self, Claim, VM_IDS};
use nube_types::limits::CONTAINER_UIDS;

/// Without `container_uid_base`, the ranges of containers begin here.
const DERIVED_FIRST: u32 = 0x1000_0000;
/// This many instance uids get distinct derived ranges, which is enough for eight agents.
const DERIVED_RANGES: u32 = 1 << 15;

/// An agent's ranges, as its configuration has them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ranges {
    pub base: u32,
    pub container_base: Option<u32>,
}

/// The uids of one instance. It keeps them through a change of the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Held {
    pub uid: u32,
    pub first_container_uid: u32,
}

/// Returns the first uid of a container whose record names none.
pub const fn derived_container_uid(instance_uid: u32) -> u32 {
    DERIVED_FIRST + (instance_uid % DERIVED_RANGES) * CONTAINER_UIDS
}

impl Ranges {
    pub fn configured(config: &crate::config::Config) -> Self {
        Self {
            base: config.uid_base,
            container_base: config.container_uid_base,
        }
    }

    /// The last uid is reserved for the snapshot builder's VMs, which run one at a time.
    pub fn of_snapshot_builder(self) -> u32 {
        self.base + VM_IDS - 1
    }

    /// Returns the lowest uid that is free, and whose container's range is free too. After a change
    /// of the configuration, that range may belong to an instance with another uid.
    pub fn lowest_free(self, held: &[Held]) -> Option<Held> {
        let uids = BTreeSet::from_iter(held.iter().map(|held| held.uid));
        // Ranges start at multiples of their size, so two are either the same or disjoint.
        let ranges = BTreeSet::from_iter(held.iter().map(|held| held.first_container_uid));
        (self.base..self.of_snapshot_builder())
            .filter(|uid| !uids.contains(uid))
            .map(|uid| Held {
                uid,
                first_container_uid: self.first_container_uid(uid),
            })
            .find(|candidate| !ranges.contains(&candidate.first_container_uid))
    }

    /// Returns the first uid of the container of the instance with this uid. It is `None` without
    /// a configured range for containers; [`derived_container_uid`] then applies.
    pub fn container_uid(self, instance_uid: u32) -> Option<u32> {
        let position = instance_uid.checked_sub(self.base);
        let position = position.filter(|position| *position < VM_IDS)?;
        Some(self.container_base? + position * CONTAINER_UIDS)
    }

    fn first_container_uid(self, instance_uid: u32) -> u32 {
        self.container_uid(instance_uid)
            .unwrap_or(derived_container_uid(instance_uid))
    }

    /// Returns all uids that guests may get.
    fn all(self) -> impl Iterator<Item = Range<u32>> {
        let instances = self.base..self.base + VM_IDS;
        let containers = instances.clone().map(move |uid| {
            let first = self.first_container_uid(uid);
            first..first + CONTAINER_UIDS
        });
        std::iter::once(instances).chain(containers)
    }

    fn collision_among(self, claims: &[Claim]) -> Option<Problem> {
        let is_in_the_way = |claim: &&Claim| {
            let is_high = claim.ids.end > user_ids::FIRST_ID.into();
            is_high && !claim.is_nube && self.all().any(|ids| claim.overlaps(&ids))
        };
        let owner = &claims.iter().find(is_in_the_way)?.owner;
        let cause = format!(
            "guests may get the same user IDs as {owner}, so one that escapes could harm it"
        );
        let advice = user_ids::choose(claims).map_or_else(
            || "this machine has no free range; make the other one smaller".to_owned(),
            |free| {
                format!(
                    "set `uid_base = {}` and `container_uid_base = {}` in agent.toml, and restart \
                     the agent; instances that are on this host keep their IDs",
                    free.vms, free.containers
                )
            },
        );
        Some(Problem::new("user IDs", Effect::Degraded, cause).advise(&advice, []))
    }

    /// Returns a problem if somebody else on this machine has one of these uids.
    pub fn collision(self) -> io::Result<Option<Problem>> {
        Ok(self.collision_among(&user_ids::claims()?))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    const OLD_HOST: Ranges = Ranges {
        base: 1_000_000,
        container_base: None,
    };

    #[test]
    fn the_lowest_gap_is_taken_and_a_full_range_yields_none() {
        let with_uid = |uid| Held {
            uid,
            first_container_uid: derived_container_uid(uid),
        };
        let held = [1_000_000, 1_000_002].map(with_uid);
        assert_eq!(OLD_HOST.lowest_free(&held), Some(with_uid(1_000_001)));
        let all = Vec::from_iter((1_000_000..OLD_HOST.of_snapshot_builder()).map(with_uid));
        assert_eq!(OLD_HOST.lowest_free(&all), None);
    }

    #[test]
    fn a_new_uid_base_gives_no_container_the_range_of_another() {
        for container_base in [None, Some(0x7000_0000)] {
            let before = Ranges {
                container_base,
                ..OLD_HOST
            };
            let after = Ranges {
                base: before.base + DERIVED_RANGES,
                container_base,
            };
            let old = before.lowest_free(&[]).expect("a free uid");
            let next = Held {
                uid: after.base + 1,
                first_container_uid: old.first_container_uid + CONTAINER_UIDS,
            };
            assert_eq!(after.lowest_free(&[old]), Some(next));
        }
    }

    #[test]
    fn neighbours_share_no_user() {
        for container_base in [None, Some(0x7000_0000)] {
            let ranges = Ranges {
                container_base,
                ..OLD_HOST
            };
            let mut all = Vec::from_iter(ranges.all());
            all.sort_by_key(|ids| ids.start);
            assert!(all.windows(2).all(|pair| pair[0].end <= pair[1].start));
        }
        assert!(derived_container_uid(u32::MAX) < u32::MAX - CONTAINER_UIDS);
    }

    #[test]
    fn a_collision_names_its_owner_and_its_advice_ends_it() {
        let claim = |is_nube| Claim {
            ids: 1_000_000..1_001_000_000,
            owner: "LXD".to_owned(),
            is_nube,
        };
        assert_eq!(OLD_HOST.collision_among(&[claim(true)]), None);
        let claims = [claim(false)];
        let problem = OLD_HOST.collision_among(&claims).expect("a collision");
        assert!(problem.cause.contains("LXD"));
        let free = user_ids::choose(&claims).expect("room");
        assert!(problem.advice.contains(&free.containers.to_string()));
        let advised = Ranges {
            base: free.vms,
            container_base: Some(free.containers),
        };
        assert_eq!(advised.collision_among(&claims), None);
    }
}
