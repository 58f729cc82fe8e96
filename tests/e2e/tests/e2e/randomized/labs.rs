//! Two labs with the same addresses, whose cables and servers change at random. A frame must arrive
//! exactly where the model has a way for it.

use anyhow::{Context, Result};
use nube_e2e::lab::Server;

use super::world::{HOSTS, World};

const PROJECT: &str = "course";
const STEPS: usize = 6;
const FILE: &str = r#"
image = "default/micro-container"
internet = false
[servers.a]
interfaces = ["lan"]
start = "ip address add 10.5.0.1/24 dev eth1"
[servers.b]
interfaces = ["lan"]
start = "ip address add 10.5.0.2/24 dev eth1"
"#;

/// Where the cable of `one-b` leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cable {
    OwnLab,
    Unplugged,
    Spare,
}

fn in_course(world: &World, line: &str) -> Result<String> {
    world.admin(&format!("--project {PROJECT} {line}"))
}

/// Checks where the frames of the lab `one` arrive. The lab `two` is the control: its own pings must
/// pass, and it must never see a frame of `one`.
fn check(world: &World, cable: Cable) -> Result<()> {
    let server = |name| Server {
        cloud: &world.cloud,
        project: PROJECT,
        name,
    };
    server("two-a").await_answer("10.5.0.2")?;
    server("one-b").await_output("ip address show eth1", "10.5.0.2")?;
    match cable {
        Cable::OwnLab => server("one-a").await_answer("10.5.0.2")?,
        Cable::Unplugged | Cable::Spare => server("one-a").await_silence("10.5.0.2")?,
    }
    let captures = [
        server("one-b").capture("eth1", 3)?,
        server("two-b").capture("eth1", 3)?,
    ];
    // The byte 0x52 is the letter R.
    server("one-a").run("ping -c 1 -W 1 -p 52 10.5.0.255 || true")?;
    let [own, other] = captures.map(|capture| capture.count("RRRRRRRR"));
    anyhow::ensure!(
        (own? > 0, other?) == (cable == Cable::OwnLab, 0),
        "the frames are elsewhere than {cable:?} has them"
    );
    Ok(())
}

/// Makes one change, and returns where the cable leads afterwards.
fn change(world: &mut World, step: usize, cable: Cable) -> Result<Cable> {
    match step {
        0 => in_course(world, "segment unplug one-b eth1").map(|_| Cable::Unplugged),
        1 => in_course(world, "segment plug one-b eth1 spare").map(|_| Cable::Spare),
        2 => in_course(world, "lab reset one --yes").map(|_| Cable::OwnLab),
        3 => {
            in_course(world, "lab sleep one")?;
            in_course(world, "lab wake one").map(|_| cable)
        }
        4 => {
            let shown: serde_json::Value =
                serde_json::from_str(&in_course(world, "show one-b -o json")?)?;
            let host = world
                .any(HOSTS.into_iter().filter(|host| shown["node_name"] != *host))
                .context("a host")?;
            in_course(world, &format!("move one-b --to {host}")).map(|_| cable)
        }
        _ => super::hosts::kill(world).map(|_| cable),
    }
}

pub fn wire(world: &mut World) -> Result<()> {
    let file = world.file("lab.toml");
    std::fs::write(&file, FILE)?;
    world.admin(&format!("project create {PROJECT}"))?;
    world.admin(&format!("image share micro-container --with {PROJECT}"))?;
    world.admin("lab map-image kathara/core micro-container")?;
    in_course(world, "lab allow")?;
    for name in ["one", "two"] {
        in_course(world, &format!("lab up {file} --name {name}"))?;
    }
    in_course(world, "segment create spare --network labs")?;

    let mut cable = Cable::OwnLab;
    check(world, cable)?;
    let mut steps = Vec::from_iter(0..STEPS);
    rand::seq::SliceRandom::shuffle(&mut steps[..], &mut world.random);
    for step in steps {
        cable = change(world, step, cable)?;
        check(world, cable).with_context(|| format!("after change {step}"))?;
    }

    in_course(world, "lab delete one --yes")?;
    in_course(world, "segment delete spare")?;
    world
        .admin(&format!("project delete {PROJECT} --with-contents --yes"))
        .map(drop)
}
