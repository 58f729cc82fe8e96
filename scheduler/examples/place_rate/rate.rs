//! Measures placements per second. `main.rs` describes what is timed.

use std::time::Duration;

use nube_scheduler::{Accelerator, Fleet, Host, Isolation, Request, Strategy, choose};
use nube_types::{Mib, NodeId};
use rustix::time::{ClockId, clock_gettime};

use crate::load::{Mix, Random};

const ROUNDS: usize = 5;
/// A round lasts at least this long; small fleets are filled several times in it.
const ROUND_MIN: Duration = Duration::from_millis(150);
const CHURNED_PER_ROUND: usize = 200_000;

pub struct Rate {
    pub nodes: u64,
    pub strategy: Strategy,
    /// Placements per second.
    pub fill: u64,
    pub churn: u64,
    pub scan: u64,
}

/// Counts the processor time of this thread, so that other processes on the machine do
/// not change the result.
struct Clock(Duration);

impl Clock {
    fn start() -> Self {
        Self(Self::now())
    }

    fn spent(&self) -> Duration {
        Self::now().saturating_sub(self.0)
    }

    fn now() -> Duration {
        let time = clock_gettime(ClockId::ThreadCPUTime);
        Duration::try_from(time).expect("a clock of processor time is not negative")
    }
}

pub fn measure(nodes: u64, strategy: Strategy) -> Rate {
    let hosts = hosts(nodes);
    let load = load(&hosts, strategy);
    Rate {
        nodes,
        strategy,
        fill: median(|| fill(&hosts, &load)),
        churn: churn(&hosts, &load, strategy),
        scan: median(|| scan(&hosts, &load)),
    }
}

fn hosts(nodes: u64) -> Vec<Host> {
    let mix = Mix::general();
    (1..=nodes)
        .map(|id| {
            let mut host = mix.host(id);
            host.zone = format!("z{}", id % 3);
            host.ready = id % 50 != 7;
            host.drained = id % 50 == 9;
            if id % 4 == 1 {
                host.vcpus_total *= 2;
                host.memory_total.0 *= 2;
                host.disk_total.0 *= 2;
            }
            // On real machines no two hosts have exactly the same memory left for
            // guests.
            host.memory_total = Mib(host.memory_total.0 + id * 37 % 512);
            if id % 20 == 3 {
                (host.accelerator, host.isolation) = (Accelerator::Tcg, Isolation::None);
            }
            host
        })
        .collect()
}

fn draw(mix: &Mix, random: &mut Random, strategy: Strategy) -> Request {
    let mut request = mix.draw(random, strategy);
    request.zone = Some(format!("z{}", random.below(3)));
    request.accelerator = Some(Accelerator::Kvm);
    request.isolation = Isolation::Hardware;
    request
}

/// 85 % of the requests that fit before the first refusal.
fn load(hosts: &[Host], strategy: Strategy) -> Vec<Request> {
    let (mix, mut random) = (Mix::general(), Random::new(7));
    let mut fleet = Fleet::new(hosts.iter().cloned());
    let mut load = Vec::new();
    loop {
        let request = draw(&mix, &mut random, strategy);
        if launch(&mut fleet, &request).is_none() {
            break;
        }
        load.push(request);
    }
    load.truncate(load.len() * 85 / 100);
    load
}

fn launch(fleet: &mut Fleet, request: &Request) -> Option<NodeId> {
    fleet.start_group();
    let (id, _) = fleet.place(request)?;
    fleet.reserve(id, request);
    Some(id)
}

fn fill(hosts: &[Host], load: &[Request]) -> u64 {
    let (mut spent, mut placed) = (Duration::ZERO, 0);
    while spent < ROUND_MIN {
        let mut fleet = Fleet::new(hosts.iter().cloned());
        let start = Clock::start();
        for request in load {
            launch(&mut fleet, request).expect("the load fits");
        }
        spent += start.spent();
        placed += load.len();
    }
    per_second(placed, spent)
}

/// The fleet is not renewed between the rounds: it ages, as a real one does.
fn churn(hosts: &[Host], load: &[Request], strategy: Strategy) -> u64 {
    let (mix, mut random) = (Mix::general(), Random::new(11));
    let mut fleet = Fleet::new(hosts.iter().cloned());
    let mut placed: Vec<(NodeId, Request)> = load
        .iter()
        .map(|request| {
            let id = launch(&mut fleet, request).expect("the load fits");
            (id, request.clone())
        })
        .collect();
    let mut round = || {
        // The requests are made before the clock starts, because their strings are not
        // what is measured.
        let requests: Vec<(usize, Request)> = (0..CHURNED_PER_ROUND)
            .map(|_| {
                (
                    random.below(placed.len()),
                    draw(&mix, &mut random, strategy),
                )
            })
            .collect();
        let start = Clock::start();
        for (victim, request) in requests {
            let (id, gone) = &placed[victim];
            fleet.release(*id, gone);
            // Sometimes the zone is full and refuses. The old instance then comes back.
            let (id, request) = match launch(&mut fleet, &request) {
                Some(id) => (id, request),
                None => placed[victim].clone(),
            };
            if id == placed[victim].0 && request == placed[victim].1 {
                fleet.reserve(id, &request);
            }
            placed[victim] = (id, request);
        }
        per_second(CHURNED_PER_ROUND, start.spent())
    };
    median(&mut round)
}

fn scan(hosts: &[Host], load: &[Request]) -> u64 {
    let mut hosts = hosts.to_vec();
    let start = Clock::start();
    let mut placed = 0;
    for request in load {
        let (ordinal, _) = choose(&hosts, request).expect("the load fits");
        let host = &mut hosts[ordinal];
        host.vcpus_used += request.vcpus;
        host.memory_used.0 += request.memory.0;
        host.disk_used.0 += request.disk.0;
        host.instances += 1;
        placed += 1;
        if start.spent() > ROUND_MIN {
            break;
        }
    }
    per_second(placed, start.spent())
}

fn per_second(placed: usize, spent: Duration) -> u64 {
    let nanos = spent.as_nanos().max(1);
    u64::try_from(placed as u128 * 1_000_000_000 / nanos).unwrap_or(u64::MAX)
}

fn median(mut round: impl FnMut() -> u64) -> u64 {
    let mut rates: Vec<u64> = (0..ROUNDS).map(|_| round()).collect();
    rates.sort_unstable();
    rates[ROUNDS / 2]
}
