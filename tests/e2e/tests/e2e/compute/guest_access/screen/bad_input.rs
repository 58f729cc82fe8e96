//! Callers without the right to a screen, and viewers that misbehave.

use anyhow::{Context, Result};
use nube_e2e::screen::{Picture, Screen, Viewer};
use nube_e2e::web::Login;
use nube_e2e::{ctl, launch_container, refuses};
use nube_harness::storage::text;
use nube_harness::{Cloudctl, Process, guest_of};

use super::{BOOT_ID, cloud, data_disc, types};

#[test]
#[ignore = "suite compute"]
fn a_screen_needs_a_member_with_a_valid_key_and_an_unused_password() -> Result<()> {
    let cloud = &cloud(1)?;
    ctl(cloud, "launch micro --name vm --cold")?;
    data_disc(cloud, "disc")?;
    let reader = Login::create(cloud, "reader", "viewer", &[])?;
    let member = Login::create(cloud, "alice", "member", &[])?;
    let screenshot = format!("screenshot vm {}/vm.png", cloud.scratch().display());
    for line in [
        screenshot.as_str(),
        "cd insert vm disc",
        "cd eject vm",
        "rescue vm",
        "unrescue vm",
    ] {
        refuses(
            cloud,
            &format!("--config {} {line}", reader.config),
            "role `member`",
        )?;
        ctl(cloud, &format!("--config {} {line}", member.config))?;
    }
    let boot = cloud.ssh("vm", &[BOOT_ID])?;
    let refusal = Screen::open(cloud, &["vm", "--config", &reader.config])?.failure()?;
    assert!(refusal.contains("role `member`"), "{refusal}");

    let mut screen = Screen::open(cloud, &["vm", "--config", &member.config])?;
    let (port, used) = screen.credentials()?;
    screen.viewer()?.gets_picture()?;
    for password in [used.as_str(), "wrong"] {
        let error = Viewer::connect(port, password).err().context("a login")?;
        assert!(error.to_string().starts_with("refused:"), "{error}");
    }
    let mut revoked = screen.viewer()?;
    types(cloud, "before", |line| revoked.enter(line))?;
    let mut other_screen = Screen::open(cloud, &["vm"])?;
    let mut other = other_screen.viewer()?;
    cloud.ctl(&["access-key", "delete", &member.key_id])?;
    revoked.is_disconnected()?;
    let reason = screen.failure()?;
    assert!(reason.contains("key"), "{reason}");
    types(cloud, "after", |line| other.enter(line))?;
    assert_eq!(cloud.ssh("vm", &[BOOT_ID])?, boot);

    cloud.import("micro-container")?;
    launch_container(cloud, "box", &[])?;
    refuses(cloud, &screenshot.replace(" vm ", " box "), "container")
}

fn heap_kib(process: Process) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.pid))?;
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "RssAnon:");
    Ok(words.nth(1).context("no RssAnon")?.parse()?)
}

#[test]
#[ignore = "suite compute"]
fn four_viewers_share_a_screen_while_some_flood_stall_or_send_garbage() -> Result<()> {
    let cloud = &cloud(1)?;
    let id = text(&nube_e2e::launch(cloud, "vm", &["--cold"])?, "id")?;
    let boot = cloud.ssh("vm", &[BOOT_ID])?;
    let mut screen = Screen::open(cloud, &["vm"])?;
    let mut viewers = [
        screen.viewer()?,
        screen.viewer()?,
        screen.viewer()?,
        screen.viewer()?,
    ];
    let earlier = screen.messages()?.len();
    let error = screen.viewer().err().context("a fifth viewer got in")?;
    cloud.until("the refusal is explained", || {
        let reason = format!("{error}\n{}", &screen.messages()?[earlier..]);
        anyhow::ensure!(reason.contains("viewers"), "{reason}");
        Ok(())
    })?;
    for (number, viewer) in viewers.iter_mut().enumerate() {
        viewer.gets_picture()?;
        types(cloud, &number.to_string(), |line| viewer.enter(line))?;
    }

    let [mut good, mut stalled, mut flooding, mut garbled] = viewers;
    let relays = [
        cloud.process("controller-1")?,
        cloud.process("node-1")?,
        guest_of(&id)?,
    ];
    let memory_kib = || relays.into_iter().map(heap_kib).sum::<Result<u64>>();
    let before = memory_kib()?;
    // Each round offers 1 MB to each bad viewer. They may be slowed down or disconnected.
    flooding.burst()?;
    let mut is_stalling = true;
    let mut is_flooding = true;
    for _ in 0..150 {
        is_stalling = is_stalling && stalled.request_picture().is_ok();
        is_flooding = is_flooding && flooding.burst().is_ok();
        good.gets_picture()?;
    }
    let growth_mib = memory_kib()?.saturating_sub(before) / 1024;
    assert!(growth_mib < 100, "{growth_mib} MiB are buffered");
    garbled.send(&[0x63; 64])?;
    garbled.is_disconnected()?;
    types(cloud, "despite", |line| good.enter(line))?;

    drop((stalled, flooding));
    let mut next = Vec::new();
    for _ in 0..3 {
        next.push(cloud.until("a place is free again", || screen.viewer())?);
    }
    next.iter_mut().try_for_each(Viewer::gets_picture)?;
    drop(next);
    cloud.until("a screenshot", || Picture::of(cloud, "vm"))?;
    assert_eq!(cloud.ssh("vm", &[BOOT_ID])?, boot);
    Ok(())
}
