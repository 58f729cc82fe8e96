//! The index of a fleet. Hosts of one class (same zone, accelerator, isolation, drivers
//! and ratio) give the same answer to all filters except those for free capacity, so
//! these run once per class. Hosts with enough capacity are found in lists that are
//! sorted by level. A property test checks that the index finds the host that a scan
//! with `score` would find.
//!
//! Only hosts that are ready and not drained are in the index. Those with instances of
//! the current group are counted but not listed; `fleet` looks at them one by one.
//! "Counted" means added to the class's `Census`, the totals of how full its hosts are.
//! "Listed" means entered in the class's sorted lists, which `Index::best` searches.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use nube_types::NodeId;

use crate::balance::{Lean, Ratio};
use crate::filter::suits;
use crate::model::{Accelerator, DriverSet, Host, Isolation, Request, Strategy};
use crate::order::{Capacity, Entry, Order};
use crate::score::{BALANCE, Census, in_use_part, levels};

/// What all hosts of one class have in common.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Kind {
    zone: String,
    accelerator: Accelerator,
    isolation: Isolation,
    drivers: DriverSet,
    ratio: Ratio,
}

#[derive(Debug, Clone)]
struct Class {
    kind: Kind,
    /// Hosts of this class, including those that are not ready.
    members: usize,
    /// How full the hosts are that are ready and not drained.
    census: Census,
    spread: Order,
    /// Hosts that hold instances, by what they have too much of.
    pack_in_use: [Order; Lean::COUNT],
    /// Hosts that hold no instance.
    pack_empty: Order,
}

/// What `Index::insert` recorded about a host: its share of the census and its position in the
/// lists of its class. `Index::remove` takes back exactly that.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Spot {
    /// False for a host with instances of the current group, which is only counted.
    listed: bool,
    census: Census,
    in_use: bool,
    lean: Lean,
    /// The host's level for spreading.
    spread: i32,
    /// The host's level for packing.
    pack: i32,
}

/// The best host so far: its score, and its id to decide between equal scores.
type Best = Option<(i64, Reverse<NodeId>)>;

#[derive(Debug, Clone, Default)]
pub(crate) struct Index {
    classes: Vec<Class>,
    by_kind: BTreeMap<Kind, usize>,
    /// Classes without hosts, which are reused.
    vacant: Vec<usize>,
}

impl Kind {
    fn of_host(host: &Host) -> Self {
        Self {
            zone: host.zone.clone(),
            accelerator: host.accelerator,
            isolation: host.isolation,
            drivers: host.drivers,
            ratio: Ratio::of(host),
        }
    }
}

impl Class {
    fn new(kind: Kind) -> Self {
        Self {
            kind,
            members: 0,
            census: Census::default(),
            spread: Order::default(),
            pack_in_use: Default::default(),
            pack_empty: Order::default(),
        }
    }

    fn pack_list(&mut self, spot: Spot) -> &mut Order {
        if spot.in_use {
            &mut self.pack_in_use[spot.lean as usize]
        } else {
            &mut self.pack_empty
        }
    }

    fn suits(&self, request: &Request) -> bool {
        let kind = &self.kind;
        suits(
            &kind.zone,
            kind.accelerator,
            kind.isolation,
            kind.drivers,
            request,
        )
    }

    /// Returns the better of `best` and this class's best host. `may_open_host` is the verdict of
    /// `Census::may_open_host`, which turns the bonus for balance on.
    fn best(&self, request: &Request, may_open_host: bool, mut best: Best) -> Best {
        let needed = Capacity::needed_by(request);
        if request.strategy == Strategy::Spread {
            return better(best, &self.spread, &needed, 0);
        }
        let in_use = in_use_part(true);
        if may_open_host {
            let balanced = needed.with_slack(self.kind.ratio.slack_needed(request));
            // The lists with the highest possible scores come first, so that most
            // others are skipped.
            for list in &self.pack_in_use {
                best = better(best, list, &balanced, in_use + BALANCE);
            }
            best = better(best, &self.pack_empty, &balanced, BALANCE);
        }
        for list in &self.pack_in_use {
            best = better(best, list, &needed, in_use);
        }
        better(best, &self.pack_empty, &needed, 0)
    }
}

/// Compares the best host so far with the first host in a list that has enough
/// capacity. The score of a listed host is `base` and its level.
fn better(best: Best, list: &Order, needed: &Capacity, base: i64) -> Best {
    let floor = best.map_or(i64::MIN, |(total, _)| total - base);
    if list.top().is_none_or(|top| i64::from(top) < floor) {
        return best;
    }
    let fitting = list.first_fitting(needed, floor);
    best.max(fitting.map(|(level, id)| (base + i64::from(level), Reverse(id))))
}

impl Index {
    /// The best host in the index that passes every filter.
    pub fn best(&self, request: &Request) -> Option<NodeId> {
        let may_open_host = self.census(request).may_open_host();
        let mut best = None;
        for class in self.suited(request) {
            best = class.best(request, may_open_host, best);
        }
        best.map(|(_, Reverse(id))| id)
    }

    /// The same as `Census::of` over all hosts of the index.
    pub fn census(&self, request: &Request) -> Census {
        if request.strategy == Strategy::Spread {
            return Census::default();
        }
        let classes = self.suited(request);
        classes.fold(Census::default(), |sum, class| sum.plus(class.census))
    }

    fn suited(&self, request: &Request) -> impl Iterator<Item = &Class> {
        self.classes.iter().filter(|class| class.suits(request))
    }

    /// Counts a host as a member of its class, without adding it to any list. Returns the class.
    pub fn join(&mut self, host: &Host) -> usize {
        let kind = Kind::of_host(host);
        let class = match (self.by_kind.get(&kind), self.vacant.pop()) {
            (Some(class), vacant) => {
                // The class exists, so the vacant position is put back.
                self.vacant.extend(vacant);
                *class
            }
            (None, Some(vacant)) => {
                self.classes[vacant] = Class::new(kind.clone());
                self.by_kind.insert(kind, vacant);
                vacant
            }
            (None, None) => {
                self.classes.push(Class::new(kind.clone()));
                self.by_kind.insert(kind, self.classes.len() - 1);
                self.classes.len() - 1
            }
        };
        self.classes[class].members += 1;
        class
    }

    /// Takes back `join`. The host must be in no list any more.
    pub fn leave(&mut self, class: usize) {
        let members = &mut self.classes[class].members;
        *members -= 1;
        if *members == 0 {
            self.by_kind.remove(&self.classes[class].kind);
            self.vacant.push(class);
        }
    }

    /// Adds a host to the census of its class and, unless it has instances of the current group,
    /// to the lists.
    pub fn insert(&mut self, class: usize, host: &Host) -> Spot {
        let class = &mut self.classes[class];
        let (spread, pack) = levels(host);
        let spot = Spot {
            listed: host.same_group == 0,
            census: Census::of_host(host),
            in_use: host.instances > 0,
            lean: class.kind.ratio.lean(host),
            spread,
            pack,
        };
        class.census = class.census.plus(spot.census);
        if spot.listed {
            let capacity = Capacity::free_on(host, class.kind.ratio.slack(host));
            let entry = |level| Entry {
                key: (Reverse(level), host.id),
                capacity,
            };
            class.spread.insert(entry(spread));
            class.pack_list(spot).insert(entry(pack));
        }
        spot
    }

    /// Takes back `insert`. The host stays a member of its class until `leave`.
    pub fn remove(&mut self, class: usize, id: NodeId, spot: Spot) {
        let class = &mut self.classes[class];
        class.census = class.census.minus(spot.census);
        if spot.listed {
            class.spread.remove((Reverse(spot.spread), id));
            class.pack_list(spot).remove((Reverse(spot.pack), id));
        }
    }
}
