//! The queue of the starts that wait for room, also while controllers and hosts fail.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Cloudctl};
use serde_json::Value;

use super::{RUNNING_MIB, SHARED, SLOTS, SMALL_HOST, entries, up};
use crate::changes::{ctl, json, number, text};

const PROJECTS: [&str; 2] = ["red", "blue"];

/// An instance, whose name begins with that of its project.
#[derive(Debug, Clone, PartialEq)]
struct Server {
    name: String,
    host: String,
    state: String,
    reason: String,
    holds_room: bool,
    /// The number of instances before it in the queue.
    ahead: i64,
    /// It is 0 unless the instance waits.
    deadline_ms: i64,
}

impl Server {
    fn read(shown: &Value) -> Result<Self> {
        let field = |name: &str| text(&shown[name]).map(str::to_owned);
        Ok(Self {
            name: field("name")?,
            host: field("node_name")?,
            state: field("state")?.replace("INSTANCE_STATE_", ""),
            reason: field("reason")?,
            holds_room: shown["room"]["held"] == true,
            ahead: number(&shown["room"]["ahead"])?,
            deadline_ms: number(&shown["room"]["wait_deadline_ms"])?,
        })
    }

    fn project(&self) -> &str {
        self.name.split('-').next().unwrap_or_default()
    }

    fn waits(&self) -> bool {
        self.deadline_ms > 0
    }
}

fn create_projects(cloud: &Cloud) -> Result<()> {
    let quota = "--instances 60 --vcpus 60 --memory-mib 100G --disk-mib 1000G";
    for project in PROJECTS {
        ctl(cloud, &format!("project create {project} {quota}"))?;
    }
    Ok(())
}

fn launch(cloud: &Cloud, project: &str, options: &str) -> Result<()> {
    let launch = format!("launch micro --type {SHARED} --label all=yes --wait none");
    ctl(cloud, &format!("--project {project} {launch} {options}")).map(drop)
}

/// Launches all servers of one project before those of the other.
fn launch_both(cloud: &Cloud, count: usize) -> Result<()> {
    PROJECTS
        .iter()
        .try_for_each(|name| launch(cloud, name, &format!("--name {name} --count {count}")))
}

/// Lists the servers, and panics if a host is oversubscribed, so that no retry can hide that.
fn servers(cloud: &Cloud) -> Result<Vec<Server>> {
    for host in entries(cloud, "node list", "nodes")? {
        let used_mib = number(&host["memory_mib_used"])?;
        assert!(used_mib <= RUNNING_MIB * SLOTS as i64, "{host}");
    }
    let listed = entries(cloud, "list --all-projects --label all=yes", "instances")?;
    let servers: Vec<_> = listed.iter().map(Server::read).collect::<Result<_>>()?;
    let mut holders = BTreeMap::<&str, usize>::new();
    for server in &servers {
        assert!(server.holds_room || server.state != "RUNNING", "{server:?}");
        *holders.entry(&server.host).or_default() += usize::from(server.holds_room);
    }
    assert!(holders.values().all(|count| *count <= SLOTS), "{holders:?}");
    Ok(servers)
}

/// Waits until this many servers run, and all others are stopped or queued. Returns the queue in
/// its order.
fn settled_queue(cloud: &Cloud, running: usize) -> Result<Vec<Server>> {
    cloud.until(&format!("{running} servers run"), || {
        let (mut queue, others): (Vec<_>, Vec<_>) =
            servers(cloud)?.into_iter().partition(Server::waits);
        let count = |state: &str| others.iter().filter(|other| other.state == state).count();
        let is_settled = count("RUNNING") == running && count("STOPPED") + running == others.len();
        ensure!(is_settled, "{others:?}");
        queue.sort_by_key(|server| server.ahead);
        Ok(queue)
    })
}

fn assert_explains_wait(queue: &[Server]) {
    for (ahead, server) in (0..).zip(queue) {
        let place = match ahead {
            0 => "and is next".to_owned(),
            _ => format!("behind {ahead} more"),
        };
        let reason = format!("it waits for 256 MiB of memory, {place}");
        assert_eq!((server.ahead, &server.reason), (ahead, &reason));
        assert_eq!(server.state, "PENDING", "{server:?}");
    }
}

/// Checks that neither project gets two places ahead of the other while both have servers left.
fn assert_takes_turns(queue: &[Server]) {
    let order = Vec::from_iter(queue.iter().map(Server::project));
    let count_by_project = |part: &[&str]| {
        PROJECTS.map(|name| part.iter().filter(|project| **project == name).count())
    };
    let [red, blue] = count_by_project(&order);
    for length in 0..=2 * red.min(blue) {
        let [red, blue] = count_by_project(&order[..length]);
        assert!(red.abs_diff(blue) <= 1, "{order:?}");
    }
}

/// Returns the runs in the ledger of each server that has any.
fn runs(cloud: &Cloud) -> Result<BTreeMap<String, Vec<Value>>> {
    let mut runs = BTreeMap::new();
    for project in PROJECTS {
        let usage = entries(
            cloud,
            &format!("--project {project} bill usage"),
            "intervals",
        )?;
        for server in entries(cloud, &format!("--project {project} list"), "instances")? {
            let own = usage
                .iter()
                .filter(|run| run["resource_id"] == server["id"]);
            runs.insert(
                text(&server["name"])?.to_owned(),
                Vec::from_iter(own.cloned()),
            );
        }
    }
    runs.retain(|_, own| !own.is_empty());
    Ok(runs)
}

fn assert_unbilled(cloud: &Cloud, queue: &[Server]) -> Result<()> {
    let runs = runs(cloud)?;
    for server in queue {
        assert_eq!(runs.get(&server.name), None, "{server:?}");
    }
    cloud.verify_bill()
}

/// Stops each server as soon as it runs, until only those of the `silent` hosts are left. Returns the
/// servers in the order in which they were seen to run.
fn serve(cloud: &Cloud, silent: &[&str]) -> Result<Vec<Server>> {
    let mut served = Vec::new();
    loop {
        let running = cloud.until("the next server runs", || {
            let mut left = servers(cloud)?;
            left.retain(|server| server.state != "STOPPED" && !silent.contains(&&*server.host));
            let running = left.iter().filter(|server| server.state == "RUNNING");
            let running = Vec::from_iter(running.cloned());
            ensure!(left.is_empty() || !running.is_empty(), "{left:?}");
            Ok(running)
        })?;
        if running.is_empty() {
            return Ok(served);
        }
        for project in PROJECTS {
            let own = running.iter().filter(|server| server.project() == project);
            let names = Vec::from_iter(own.map(|server| server.name.as_str())).join(" ");
            if !names.is_empty() {
                ctl(cloud, &format!("--project {project} stop {names} --wait"))?;
            }
        }
        served.extend(running);
    }
}

/// Checks in the ledger, which misses no instant, that at most this many servers ever ran together.
fn assert_ran_at_most(runs: &BTreeMap<String, Vec<Value>>, slots: usize) -> Result<()> {
    let span = |run: &Value| Ok(number(&run["start_index"])?..number(&run["end_index"])?);
    let spans: Vec<_> = runs.values().flatten().map(span).collect::<Result<_>>()?;
    for span in &spans {
        assert!(span.end > 0, "a run is still open: {runs:?}");
        let together = spans.iter().filter(|other| other.contains(&span.start));
        assert!(together.count() <= slots, "at {span:?}: {spans:?}");
    }
    Ok(())
}

/// Runs one command for all servers of both projects at once.
fn in_both_projects(cloud: &Cloud, command: &str) -> Result<()> {
    std::thread::scope(|scope| {
        let lines = PROJECTS.map(|name| format!("--project {name} {command} --label all=yes"));
        let threads = lines.map(|line| scope.spawn(move || ctl(cloud, &line)));
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().expect("no panic").map(drop))
    })
}

#[test]
#[ignore = "suite compute"]
fn a_hundred_starts_at_once_take_turns_and_wait_unbilled() -> Result<()> {
    const ALL_SLOTS: usize = 3 * SLOTS;
    let cloud = &up(1, &[SMALL_HOST; 3])?;
    create_projects(cloud)?;
    // These fill the hosts, so that all hundred are in the queue before the first is served.
    let line = format!("launch micro --type {SHARED} --label plug=yes --wait running");
    ctl(cloud, &format!("{line} --name plug --count {ALL_SLOTS}"))?;

    // The project that comes second does not wait for all servers of the first.
    launch_both(cloud, 50)?;
    let queue = settled_queue(cloud, 0)?;
    assert_eq!(queue.len(), 100);
    assert_takes_turns(&queue);
    in_both_projects(cloud, "stop --wait")?;
    assert_eq!(settled_queue(cloud, 0)?, []);

    in_both_projects(cloud, "start")?;
    let queue = settled_queue(cloud, 0)?;
    assert_eq!(queue.len(), 100);
    assert_explains_wait(&queue);
    assert_takes_turns(&queue);
    assert_unbilled(cloud, &queue)?;

    ctl(cloud, "stop --label plug=yes --wait")?;
    let rest = settled_queue(cloud, ALL_SLOTS)?;
    assert_explains_wait(&rest);
    assert_unbilled(cloud, &rest)?;
    let served = serve(cloud, &[])?;
    assert_eq!(served.len(), 100);
    // The servers that run together are seen in any order, and one that must move is seen late.
    for (turn, server) in served.iter().enumerate() {
        let place = queue.iter().position(|waiting| waiting.name == server.name);
        let place = place.context("a place")?;
        assert!(
            place.abs_diff(turn) <= 2 * ALL_SLOTS,
            "{} had place {place} and turn {turn}",
            server.name
        );
    }
    let runs = runs(cloud)?;
    assert_eq!(runs.values().filter(|own| own.len() == 1).count(), 100);
    assert_ran_at_most(&runs, ALL_SLOTS)?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_new_leader_keeps_each_place_and_deadline_and_serves_the_queue() -> Result<()> {
    let cloud = &up(3, &[SMALL_HOST; 2])?;
    create_projects(cloud)?;
    launch_both(cloud, 12)?;
    let queue = settled_queue(cloud, 2 * SLOTS)?;
    assert_eq!(queue.len(), 24 - 2 * SLOTS);
    let kill_leader = || -> Result<()> {
        let leader = cloud.leader()?;
        cloud.process(&format!("controller-{leader}"))?.kill()?;
        cloud.until("another controller leads", || {
            ensure!(cloud.leader()? != leader, "it is still {leader}");
            Ok(())
        })
    };
    kill_leader()?;
    assert_eq!(settled_queue(cloud, 2 * SLOTS)?, queue);
    assert_unbilled(cloud, &queue)?;

    // The second leader dies while it hands on the room of these servers.
    cloud.start()?;
    let mut running = servers(cloud)?;
    running.retain(|server| server.holds_room);
    let names = Vec::from_iter(running.iter().map(|server| server.name.as_str()));
    ctl(cloud, &format!("--project red stop {}", names.join(" ")))?;
    kill_leader()?;
    assert_explains_wait(&settled_queue(cloud, 2 * SLOTS)?);
    assert_eq!(serve(cloud, &[])?.len(), queue.len());
    let runs = runs(cloud)?;
    assert_eq!(runs.values().filter(|own| own.len() == 1).count(), 24);
    assert_ran_at_most(&runs, 2 * SLOTS)?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_dead_host_holds_up_only_its_own_servers() -> Result<()> {
    const SILENT: [&str; 2] = ["node-2", "node-3"];
    let cloud = &up(1, &[SMALL_HOST; 3])?;
    create_projects(cloud)?;
    // The servers of the hosts that fail are first in the queue.
    for (name, host) in [("a", "node-3"), ("b", "node-2"), ("c", "node-1")] {
        launch(
            cloud,
            "red",
            &format!("--name red-{name} --node {host} --count {SLOTS}"),
        )?;
    }
    settled_queue(cloud, 3 * SLOTS)?;
    for (name, options) in [
        ("lost", "--node node-3"),
        ("replaced", "--node node-3 --on-host-failure replace"),
        ("patient", "--node node-2"),
        ("spared", "--node node-1 --count 4"),
    ] {
        launch(cloud, "blue", &format!("--name blue-{name} {options}"))?;
    }
    assert_explains_wait(&settled_queue(cloud, 3 * SLOTS)?);

    let paused = cloud.process("node-2")?;
    paused.pause()?;
    cloud.process("node-3")?.kill()?;
    let stranded = cloud.until("the servers say that their hosts are silent", || {
        let mut stranded = servers(cloud)?;
        stranded.retain(|server| ["blue-lost", "blue-patient"].contains(&&*server.name));
        let says_so = |server: &Server| server.reason.contains("its host, which does not answer");
        ensure!(stranded.iter().all(says_so), "{stranded:?}");
        Ok(stranded)
    })?;
    assert!(stranded.len() == 2 && stranded.iter().all(Server::waits));
    let names =
        |served: Vec<Server>| BTreeSet::from_iter(served.into_iter().map(|server| server.name));
    let mut served = names(serve(cloud, &SILENT)?);
    let spared = served.iter().filter(|name| name.starts_with("blue-spared"));
    assert_eq!(spared.count(), 4, "{served:?}");
    assert_unbilled(cloud, &stranded)?;

    // The wait ends when the host returns, or is given up.
    paused.resume()?;
    ctl(cloud, "node remove node-3 --yes")?;
    cloud.until(
        "the lost server has failed, and the other has a new host",
        || {
            let lost = Server::read(&json(cloud, "--project blue show blue-lost")?)?;
            ensure!(lost.state == "FAILED" && !lost.waits(), "{lost:?}");
            let replaced = Server::read(&json(cloud, "--project blue show blue-replaced")?)?;
            ensure!(
                ["node-1", "node-2"].contains(&&*replaced.host),
                "{replaced:?}"
            );
            Ok(())
        },
    )?;
    ctl(cloud, "--project red delete red-a-1 red-a-2 red-a-3 --wait")?;
    assert_eq!(runs(cloud)?.get("blue-lost"), None);
    ctl(cloud, "--project blue delete blue-lost --wait")?;
    served.extend(names(serve(cloud, &[])?));
    for name in ["blue-patient", "blue-replaced"] {
        assert!(served.contains(name), "{served:?}");
    }
    cloud.verify_bill()
}
