//! Membership changes in a running cluster: controllers join by token, are removed, and restart
//! from stale disks.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Finished, Process, Size, eventually, run, run_then_set};
use serde_json::Value;

const SIZE: Size = Size {
    controllers: 3,
    nodes: 1,
};
/// A membership change waits for elections, snapshots and syncs on a busy disk.
const PATIENCE: Duration = Duration::from_secs(60);

struct TestCluster {
    cloud: Cloud,
}

impl TestCluster {
    fn up() -> anyhow::Result<Self> {
        let cloud = Cloud::up_bare(SIZE)?;
        Ok(Self { cloud })
    }

    fn address(&self, number: u16) -> String {
        format!("127.0.0.1:{}", self.cloud.base_port() + number - 1)
    }

    /// The underlay address, as agents reach a controller.
    fn listen(&self, number: u16) -> anyhow::Result<Vec<String>> {
        let text = std::fs::read_to_string(self.cloud.dir().join("nube.cell"))?;
        let line = text.lines().find(|line| line.starts_with("subnet_index"));
        let index = line
            .and_then(|line| line.split(" = ").nth(1))
            .context("an index")?;
        let port = self.cloud.base_port() + number - 1;
        Ok(vec![format!("10.213.{index}.1:{port}")])
    }

    fn home(&self, number: u16) -> PathBuf {
        self.cloud.dir().join(format!("controller-{number}"))
    }

    fn token(&self, group: &str, name: &str) -> anyhow::Result<String> {
        let answer = self.cloud.json(&[group, "add", name])?;
        Ok(answer["token"].as_str().context("a token")?.to_owned())
    }

    /// `cloudctl join` into the directory of `controller-N`.
    fn join(&self, token: &str, number: u16) -> anyhow::Result<Finished> {
        let mut command = self.join_command(token, self.home(number).as_path())?;
        for address in self.listen(number)? {
            command.args(["--address", &address, "--listen", &address]);
        }
        command.args(["--listen", &self.address(number)]);
        command
            .arg("--image-dir")
            .arg(self.cloud.dir().join("images"));
        run(&mut command)
    }

    fn join_command(&self, token: &str, dir: &std::path::Path) -> anyhow::Result<Command> {
        let cloudctl = self.cloud.command(&[])?.get_program().to_owned();
        let mut command = nube_harness::clean_command(cloudctl);
        command
            .arg("join")
            .arg("--dir")
            .arg(dir)
            .args(["--token", token]);
        for number in 1..=5 {
            command.args(["--controller", &self.address(number)]);
        }
        command.args(["--timeout", "30", "-o", "json"]);
        Ok(command)
    }

    /// Adds every possible member to the client's endpoints. The client skips unreachable ones.
    fn widen_client(&self) -> anyhow::Result<()> {
        let path = self.cloud.dir().join("client.toml");
        let text = std::fs::read_to_string(&path)?;
        let all: Vec<_> = (1..=5)
            .map(|n| format!("\"{}\"", self.address(n)))
            .collect();
        let rest = text.split_once(']').context("a list of endpoints")?.1;
        Ok(std::fs::write(
            path,
            format!("endpoints = [{}]{rest}", all.join(", ")),
        )?)
    }

    fn members(&self) -> anyhow::Result<Vec<(u64, String, bool)>> {
        let cluster = self.cloud.json(&["cluster", "members"])?;
        let row = |member: &Value| {
            let id = member["id"].as_str().and_then(|id| id.parse().ok());
            let role = member["role"].as_str().unwrap_or_default().to_owned();
            let passing = member["joining"] == true || member["leaving"] == true;
            (id.unwrap_or(0), role, passing)
        };
        Ok(cluster["members"]
            .as_array()
            .into_iter()
            .flatten()
            .map(row)
            .collect())
    }

    /// Waits until exactly these are voters.
    fn settled(&self, wanted: &[u64]) -> anyhow::Result<()> {
        eventually(&format!("{wanted:?} vote"), PATIENCE, || {
            let members = self.members()?;
            let learns = |role: &str| role == "MEMBER_ROLE_LEARNER";
            let passing = members
                .iter()
                .any(|(_, role, passing)| *passing || learns(role));
            let ids: Vec<u64> = members.iter().map(|member| member.0).collect();
            anyhow::ensure!(!passing && ids == wanted, "{members:?}");
            Ok(())
        })
    }

    fn process(&self, number: u16) -> anyhow::Result<Process> {
        self.cloud.process(&format!("controller-{number}"))
    }

    fn ended(&self, process: Process, what: &str) -> anyhow::Result<()> {
        eventually(what, PATIENCE, || {
            anyhow::ensure!(!process.is_alive(), "it runs");
            Ok(())
        })
    }

    /// Starts a controller as a child process, so that the test sees its exit status.
    fn start(&self, number: u16) -> anyhow::Result<Child> {
        let program = PathBuf::from(self.cloud.command(&[])?.get_program());
        let log = std::fs::File::create(self.cloud.scratch().join(format!("by-hand-{number}")))?;
        Ok(
            nube_harness::clean_command(program.with_file_name("cloud-controller"))
                .args(["run", "--config"])
                .arg(self.home(number).join("controller.toml"))
                .stdin(Stdio::null())
                .stderr(log)
                .spawn()?,
        )
    }

    fn read_output(&self, number: u16) -> anyhow::Result<String> {
        let path = self.cloud.scratch().join(format!("by-hand-{number}"));
        Ok(std::fs::read_to_string(path)?)
    }
}

/// Runs mutations and reads until `over` is set, and returns the failures.
fn load(
    cluster: &TestCluster,
    number: usize,
    over: &AtomicBool,
    done: &AtomicUsize,
) -> Vec<String> {
    let mut failures = Vec::new();
    let mut round = 0;
    while !over.load(Ordering::Relaxed) {
        let name = format!("load-{number}-{round}");
        let calls: [&[&str]; 3] = [
            &["ssh-key", "generate", &name],
            &["ssh-key", "show", &name],
            &["ssh-key", "delete", &name],
        ];
        for call in calls {
            match cluster.cloud.try_ctl(call).and_then(Finished::ok) {
                Ok(_) => {
                    done.fetch_add(1, Ordering::Relaxed);
                }
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        round += 1;
    }
    failures
}

/// Runs `work` under load. No call may fail.
fn under_load(
    cluster: &TestCluster,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    const CLIENTS: usize = 3;
    let over = AtomicBool::new(false);
    let done = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let over = &over;
        let done = &done;
        let clients: Vec<_> = (0..CLIENTS)
            .map(|number| scope.spawn(move || load(cluster, number, over, done)))
            .collect();
        let worked = run_then_set(over, work);
        let mut failures = Vec::new();
        for client in clients {
            failures.extend(client.join().expect("a client does not panic"));
        }
        worked?;
        let count = done.load(Ordering::Relaxed);
        eprintln!("{count} calls done, {} failed", failures.len());
        anyhow::ensure!(failures.is_empty(), "failed calls: {failures:#?}");
        anyhow::ensure!(count > CLIENTS, "only {count} calls were made");
        Ok(())
    })
}

#[test]
#[ignore = "suite cluster"]
fn five_grow_from_three_and_shrink_again_without_a_failed_call() -> anyhow::Result<()> {
    let cluster = TestCluster::up()?;
    cluster.widen_client()?;
    under_load(&cluster, || {
        for number in [4, 5] {
            let token = cluster.token("cluster", &format!("spare-{number}"))?;
            cluster.join(&token, number)?.ok()?;
            // `up` starts every member in the cluster's directory.
            cluster.cloud.start()?;
        }
        cluster.settled(&[1, 2, 3, 4, 5])?;
        // Remove the leader and one other original member.
        let leader = cluster.cloud.leader()?;
        let other = (1..=3).find(|id| *id != leader).context("another")?;
        for id in [leader, other] {
            let process = cluster.process(u16::try_from(id)?)?;
            cluster.cloud.ctl(&["cluster", "remove", &id.to_string()])?;
            cluster.ended(process, "a removed controller ends by itself")?;
        }
        let rest: Vec<u64> = (1..=5).filter(|id| ![leader, other].contains(id)).collect();
        cluster.settled(&rest)
    })?;
    // The agent must have persisted the current list of controllers.
    cluster.cloud.start()?;
    let remembered = cluster.cloud.dir().join("node-1/data/journal/controllers");
    eventually("the agent knows today's controllers", PATIENCE, || {
        let text = std::fs::read_to_string(&remembered)?;
        anyhow::ensure!(text.lines().count() == 3, "{text}");
        anyhow::ensure!(text.contains(&cluster.listen(4)?[0]), "{text}");
        Ok(())
    })?;
    cluster.cloud.verify_bill()
}

#[test]
#[ignore = "suite cluster"]
fn a_rolling_restart_of_all_controllers_fails_no_call() -> anyhow::Result<()> {
    let cluster = TestCluster::up()?;
    under_load(&cluster, || {
        for number in 1..=3 {
            let process = cluster.process(number)?;
            process.terminate()?;
            cluster.ended(process, "a controller ends when asked")?;
            cluster.cloud.start()?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "suite cluster"]
fn a_wiped_controller_comes_back_under_a_new_number_only() -> anyhow::Result<()> {
    let cluster = TestCluster::up()?;
    let process = cluster.process(3)?;
    process.kill()?;
    cluster.ended(process, "a killed process ends")?;
    // Simulate a lost disk, and keep a copy to restore later.
    let data = cluster.home(3).join("data");
    let kept = cluster.cloud.scratch().join("kept");
    std::fs::rename(&data, &kept)?;
    let mut child = cluster.start(3)?;
    anyhow::ensure!(
        !child.wait()?.success(),
        "an empty disk starts under an old number"
    );
    let said = cluster.read_output(3)?;
    anyhow::ensure!(said.contains("lost its memory"), "{said}");

    cluster.cloud.ctl(&["cluster", "remove", "3"])?;
    let token = cluster.token("cluster", "third")?;
    cluster.join(&token, 4)?.ok()?;
    let mut fourth = cluster.start(4)?;
    cluster.settled(&[1, 2, 4])?;

    // With its old data restored, the controller learns that it was removed and exits.
    std::fs::rename(&kept, &data)?;
    let mut third = cluster.start(3)?;
    anyhow::ensure!(
        !third.wait()?.success(),
        "a removed member ends with a failure"
    );
    let said = cluster.read_output(3)?;
    anyhow::ensure!(said.contains("was removed"), "{said}");
    // Later starts fail too.
    let mut third = cluster.start(3)?;
    anyhow::ensure!(!third.wait()?.success(), "a removed member does not start");
    cluster.settled(&[1, 2, 4])?;
    fourth.kill()?;
    fourth.wait()?;
    Ok(())
}

#[test]
#[ignore = "CI"]
fn tokens_are_for_one_newcomer_of_one_role() -> anyhow::Result<()> {
    let cluster = TestCluster::up()?;
    let refused = |finished: Finished| -> anyhow::Result<String> {
        let text = finished.refused(1)?;
        let first = text.lines().find(|line| line.starts_with("error:"));
        Ok(first.unwrap_or_default().to_owned())
    };
    let token = cluster.token("cluster", "spare")?;
    let elsewhere = |name: &str| cluster.cloud.scratch().join(name);
    // An unknown secret with the correct CA fingerprint.
    let (whole, _) = token.rsplit_once('.').context("three parts")?;
    let unknown = format!("{whole}.{}", "A".repeat(43));
    let unknown = refused(cluster.join(&unknown, 4)?)?;
    // A host joins with a controller's token.
    let mut command = cluster.join_command(&token, &elsewhere("host"))?;
    assert_eq!(refused(run(&mut command)?)?, unknown);
    // With another cluster's fingerprint, the client does not send the token.
    let (prefix, rest) = token.split_once('.').context("three parts")?;
    let other = format!("{prefix}.{}{}", "00".repeat(32), &rest[64..]);
    let text = cluster.join(&other, 4)?.refused(1)?;
    anyhow::ensure!(text.contains("does not belong to the cluster"), "{text}");

    cluster.join(&token, 4)?.ok()?;
    // A retry with the same key succeeds, as after a lost response. Another key is rejected.
    std::fs::remove_file(cluster.home(4).join("controller.toml"))?;
    let again = cluster.join(&token, 4)?.ok()?;
    anyhow::ensure!(again.contains("\"member_id\": \"4\""), "{again}");
    assert_eq!(refused(cluster.join(&token, 5)?)?, unknown, "spent");

    // The name of a reachable host cannot be reused.
    let text = cluster
        .cloud
        .try_ctl(&["node", "add", "node-1"])?
        .refused(5)?;
    anyhow::ensure!(text.contains("exists already"), "{text}");
    let host = cluster.token("node", "host-9")?;
    let mut command = cluster.join_command(&host, &elsewhere("host-9"))?;
    run(&mut command)?.ok()?;
    let config = std::fs::read_to_string(elsewhere("host-9").join("agent.toml"))?;
    anyhow::ensure!(config.contains("name = \"host-9\""), "{config}");
    Ok(())
}

#[test]
#[ignore = "CI"]
fn the_removal_that_would_stop_the_cluster_is_refused() -> anyhow::Result<()> {
    let cluster = TestCluster::up()?;
    let leader = cluster.cloud.leader()?;
    let dead = (1..=3).find(|id| *id != leader).context("a follower")?;
    let alive = (1..=3)
        .find(|id| ![leader, dead].contains(id))
        .context("the other")?;
    let process = cluster.process(u16::try_from(dead)?)?;
    process.kill()?;
    cluster.ended(process, "a killed process ends")?;
    let text = eventually("the silence is noticed", PATIENCE, || {
        cluster
            .cloud
            .try_ctl(&["cluster", "remove", &alive.to_string()])?
            .refused(1)
    })?;
    let numbers = format!("1 of 2 voters would answer and 2 are needed; silent: {dead}");
    anyhow::ensure!(text.contains(&numbers), "{text}");
    // The unreachable member itself can be removed.
    cluster
        .cloud
        .ctl(&["cluster", "remove", &dead.to_string()])?;
    let mut rest = vec![leader, alive];
    rest.sort_unstable();
    cluster.settled(&rest)
}

#[tokio::test]
#[ignore = "CI"]
async fn a_dry_run_changes_neither_the_members_nor_the_leader() -> anyhow::Result<()> {
    use nube_proto::v1::cluster_service_client::ClusterServiceClient;
    use nube_proto::v1::{ChangeMemberRequest, TransferLeadershipRequest};
    let cloud = Cloud::up_bare(SIZE)?;
    let api = nube_cluster_tests::api::Api::operator(&cloud)?;
    let leader = cloud.leader()?;
    let follower = leader % 3 + 1;
    let remove = |request_id: &str| ChangeMemberRequest {
        request_id: request_id.to_owned(),
        member_id: follower,
    };
    let transfer = TransferLeadershipRequest {
        member_id: 0,
        dry_run_member_id: follower,
    };
    for number in 0..api.count() {
        let mut client = ClusterServiceClient::new(api.connect(number).await?);
        let removal = client.remove_member(api.request(remove("dry-run"))?).await;
        let transfer = client.transfer_leadership(api.request(transfer)?).await;
        for answer in [removal.map(drop), transfer.map(drop)] {
            let status = answer.err().context("a dry run ends with a status")?;
            assert_eq!(status.message(), "the request would have succeeded");
        }
    }
    let staying = || {
        let cluster = cloud.json(&["cluster", "members"])?;
        let members = cluster["members"].as_array().context("members")?.iter();
        anyhow::Ok(members.filter(|member| member["leaving"] == false).count())
    };
    assert_eq!((staying()?, cloud.leader()?), (3, leader));
    let mut client = ClusterServiceClient::new(api.connect(leader as usize - 1).await?);
    let real = remove(&uuid::Uuid::new_v4().to_string());
    client.remove_member(api.request(real)?).await?;
    assert_eq!(staying()?, 2);
    Ok(())
}
