//! Packing density: the hosts that any packing needs at least, over those that the scheduler
//! uses. 1 is the best.
//!
//! The lower bound of a load is the number of hosts that its scarcest resource needs:
//! the demand for vCPUs, memory or disk, divided by the capacity of one host and
//! rounded up, whichever is largest. No packing can do with fewer. All hosts of one
//! measurement are equal.
//!
//! - `fill`: random requests of the mix are placed until the first one is refused,
//!   whatever its size. The result is the lower bound of what was placed, divided by
//!   the number of hosts.
//! - `churn`: the fleet is filled until the lower bound is 90 % of its hosts. Then, in
//!   each round, a random tenth of the instances is deleted and the fleet filled up to
//!   90 % again with other random requests. After the last round it is filled to the
//!   first refusal and counted like `fill`.
//! - `fill_hosts`, `churn_hosts`: at 90 %, before and after the rounds, the lower bound
//!   divided by the number of hosts that hold an instance. It shows how many whole
//!   hosts stay free.

use nube_scheduler::{Fleet, Host, Request, Strategy};
use nube_types::NodeId;

use crate::load::{Mix, Random};

const HOSTS: u64 = 1_000;
const ROUNDS: u64 = 100;

pub struct Density {
    pub mix: &'static str,
    pub fill: f64,
    pub churn: f64,
    pub fill_hosts: f64,
    pub churn_hosts: f64,
}

struct Packing<'a> {
    mix: &'a Mix,
    fleet: Fleet,
    random: Random,
    placed: Vec<(NodeId, Request)>,
    /// Sums of vCPUs, memory in MiB and disk in MiB.
    demand: [u64; 3],
}

pub fn measure(mix: &Mix) -> Density {
    let mut filled = Packing::new(mix);
    while filled.launch() {}
    let mut churned = Packing::new(mix);
    churned.fill_to(HOSTS * 9 / 10);
    let fill_hosts = churned.per_used();
    for _ in 0..ROUNDS {
        churned.delete(churned.placed.len() / 10);
        churned.fill_to(HOSTS * 9 / 10);
    }
    let churn_hosts = churned.per_used();
    while churned.launch() {}
    Density {
        mix: mix.name,
        fill: ratio(filled.lower_bound(), HOSTS),
        churn: ratio(churned.lower_bound(), HOSTS),
        fill_hosts,
        churn_hosts,
    }
}

impl<'a> Packing<'a> {
    fn new(mix: &'a Mix) -> Self {
        Self {
            mix,
            fleet: Fleet::new((1..=HOSTS).map(|id| mix.host(id))),
            random: Random::new(3),
            placed: Vec::new(),
            demand: [0; 3],
        }
    }

    fn launch(&mut self) -> bool {
        let request = self.mix.draw(&mut self.random, Strategy::Pack);
        self.fleet.start_group();
        let Some((id, _)) = self.fleet.place(&request) else {
            return false;
        };
        self.fleet.reserve(id, &request);
        for (sum, amount) in self.demand.iter_mut().zip(amounts(&request)) {
            *sum += amount;
        }
        self.placed.push((id, request));
        true
    }

    /// Places random requests until the lower bound reaches `hosts`. A refused request
    /// is left out, because the next one may be smaller.
    fn fill_to(&mut self, hosts: u64) {
        while self.lower_bound() < hosts {
            self.launch();
        }
    }

    fn delete(&mut self, count: usize) {
        for _ in 0..count {
            let victim = self.random.below(self.placed.len());
            let (id, request) = self.placed.swap_remove(victim);
            self.fleet.release(id, &request);
            for (sum, amount) in self.demand.iter_mut().zip(amounts(&request)) {
                *sum -= amount;
            }
        }
    }

    fn lower_bound(&self) -> u64 {
        let capacity = capacities(&self.mix.host(0));
        let hosts = self.demand.iter().zip(capacity);
        hosts
            .map(|(sum, capacity)| sum.div_ceil(capacity))
            .max()
            .expect("three resources")
    }

    fn per_used(&self) -> f64 {
        let used = self.fleet.hosts().iter().filter(|host| host.instances > 0);
        ratio(self.lower_bound(), used.count() as u64)
    }
}

fn amounts(request: &Request) -> [u64; 3] {
    [u64::from(request.vcpus), request.memory.0, request.disk.0]
}

fn capacities(host: &Host) -> [u64; 3] {
    [
        host.vcpus_capacity(),
        host.memory_total.0,
        host.disk_total.0,
    ]
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole as f64
}
