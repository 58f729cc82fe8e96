//! Load balancers' options, and scaling groups behind a public address and a name.

use std::net::{SocketAddr, TcpStream};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use nube_e2e::{AT_ONCE, user_data};
use nube_harness::storage::text;
use nube_harness::{Internet, PATIENCE, Process, eventually, within};

use super::names::{answers, fetch};
use super::{ECHO, SILENCE, Site, WEB, connect, echoes, site};

fn public_address(site: &Site<'_>, port: u16) -> Result<SocketAddr> {
    Ok(format!(
        "{}:{port}",
        text(&site.json("load-balancer show front")?, "elastic_address")?
    )
    .parse()?)
}

fn target_becomes(site: &Site<'_>, name: &str, state: &str) -> Result<()> {
    eventually(&format!("{name} is {state}"), PATIENCE, || {
        let targets = site.json("load-balancer show front")?["targets"].take();
        let mut all = targets.as_array().context("targets")?.iter();
        ensure!(
            all.any(|target| target["instance_name"] == name && target["state"] == state),
            "{targets}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "suite network"]
fn a_balancer_checks_a_path_shows_the_client_and_applies_the_firewall() -> Result<()> {
    site(|site| {
        site.ctl("address allocate www")?;
        site.launch_application("one", "micro-container --node node-2 --label app=web")?;
        site.ctl(&format!("load-balancer create front --listener tcp:80:{WEB} --target-label app=web --address www"))?;
        let front = public_address(site, 80)?;
        let url = format!("http://{front}");
        let client = format!("peer: {}\n", Internet::ADDRESS);
        target_becomes(site, "one", "healthy")?;
        answers(site, &[&url], "one\n")?;
        ensure!(!fetch(site, &[&url])?.contains(&client));

        site.ctl("load-balancer update front --apply-security-groups")?;
        site.is_closed(front)?;
        site.open_to(&format!("{}/32", Internet::ADDRESS))?;
        answers(site, &[&url], "one\n")?;
        site.ctl("load-balancer update front --keep-client-address --health-path /health")?;
        answers(site, &[&url], &client)?;

        site.launch_application("two", "micro-container --node node-1 --label app=web")?;
        target_becomes(site, "two", "healthy")?;
        site.cloud.ssh("one", &["touch sick"])?;
        target_becomes(site, "one", "unhealthy")?;
        within("only the healthy one answers", AT_ONCE, || {
            (0..10).try_for_each(|_| {
                let page = fetch(site, &[&url])?;
                ensure!(
                    page.starts_with("two\n") && page.contains(&client),
                    "{page}"
                );
                Ok(())
            })
        })?;
        site.refuses(
            "load-balancer update front --health-path /a\r\nb",
            "health_path",
        )
    })
}

#[test]
#[ignore = "suite network"]
fn a_balancers_connections_outlast_changes_of_its_members() -> Result<()> {
    site(|site| {
        site.ctl("address allocate www")?;
        site.open_to("0.0.0.0/0")?;
        site.launch("one", "micro-container --node node-2 --label app=web")?;
        site.ctl(&format!("load-balancer create front --listener tcp:7:{ECHO} --target-label app=web --address www --keep-client-address"))?;
        let front = public_address(site, 7)?;
        target_becomes(site, "one", "healthy")?;
        let open = || {
            site.internet
                .run(|| within("it accepts", AT_ONCE, || connect(front)))
        };
        let first = open()?;
        echoes(&first)?;
        site.launch("two", "micro-container --node node-1 --label app=web")?;
        target_becomes(site, "two", "healthy")?;
        echoes(&first)?;
        site.ctl("load-balancer drain front one")?;
        // The hosts have the drain once they have a later change.
        site.reaches(site.expose("one", WEB)?, "one")?;
        let second = open()?;
        echoes(&first)?;
        site.ctl("delete one --wait")?;
        echoes(&second)?;
        echoes(&open()?)
    })
}

#[test]
#[ignore = "suite network"]
fn a_balancers_own_groups_decide_on_its_clients_and_its_targets() -> Result<()> {
    site(|site| {
        for group in ["front", "back"] {
            site.ctl(&format!("security-group create {group}"))?;
        }
        let allow = |group: &str, port: u16, peer: &str| {
            site.ctl(&format!(
                "security-group add-rule {group} --protocol tcp --port {port} --from {peer}"
            ))
        };
        let remove_last_rule = |group: &str| {
            let shown = site.json(&format!("security-group show {group}"))?;
            let rule = shown["rules"]
                .as_array()
                .and_then(|rules| rules.last())
                .context("a rule")?;
            site.ctl(&format!(
                "security-group remove-rule {group} {}",
                text(rule, "id")?
            ))
        };
        let is_cut = |stream: &TcpStream| {
            stream.set_read_timeout(Some(SILENCE))?;
            within("the connection is cut", AT_ONCE, || {
                echoes(stream).err().map(drop).context("it echoes")
            })
        };
        site.ctl("address allocate www")?;
        site.launch(
            "one",
            "micro-container --node node-2 --label app=web --security-group back",
        )?;
        site.launch("client", "micro-container --node node-1")?;
        site.ctl(&format!(
            "load-balancer create front --listener tcp:7:{ECHO} --listener tcp:80:{WEB} --target-label app=web --address www --security-group front"
        ))?;
        target_becomes(site, "one", "unhealthy")?;
        allow("back", WEB, "front")?;
        allow("back", ECHO, "front")?;
        target_becomes(site, "one", "healthy")?;

        let front = public_address(site, 7)?;
        let exposed = site.expose("front", 7)?;
        let inside = SocketAddr::new(
            text(&site.json("load-balancer show front")?, "private_ip")?.parse()?,
            80,
        );
        site.is_closed(front)?;
        site.is_closed(exposed)?;
        site.sees("client", inside, "silent")?;
        allow("front", 80, "default")?;
        allow("front", 7, &format!("{}/32", Internet::ADDRESS))?;
        let open = |to| {
            site.internet
                .run(|| within("it accepts", AT_ONCE, || connect(to)))
        };
        let streams = [open(front)?, open(exposed)?];
        streams.iter().try_for_each(echoes)?;
        site.is_explained(front, true)?;
        site.sees("client", inside, "open")?;
        site.is_closed(public_address(site, 80)?)?;

        remove_last_rule("front")?;
        streams.iter().try_for_each(is_cut)?;
        allow("front", 7, "0.0.0.0/0")?;
        let stream = open(front)?;
        echoes(&stream)?;
        remove_last_rule("back")?;
        is_cut(&stream)
    })
}

/// Saves an image whose page names its version.
fn create_image(site: &Site<'_>, version: &str) -> Result<()> {
    site.cloud.ssh(
        "source",
        &[&format!(
            "mkdir -p /var/tmp/www; echo {version} >/var/tmp/www/index.html; sync"
        )],
    )?;
    site.ctl(&format!("image create {version} --from source"))
        .map(drop)
}

/// Runs `work` while `wrk` loads the name, and checks that no request has failed.
fn under_load(site: &Site<'_>, name: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let mut wrk = Command::new("wrk");
    wrk.args([
        "--threads=1",
        "--connections=2",
        "--duration=1h",
        "--timeout=10s",
        "--header",
        &format!("Host: {name}"),
    ]);
    let wrk = site.internet.run(|| {
        Ok(wrk
            .arg(format!("http://{}.11", site.lan))
            .stdout(Stdio::piped())
            .spawn()?)
    })?;
    let outcome = work();
    Process::find(wrk.id())?.interrupt()?;
    let report = String::from_utf8(wrk.wait_with_output()?.stdout)?;
    outcome?;
    println!("{report}");
    let has_failures = report.contains("Socket errors") || report.contains("Non-2xx");
    ensure!(
        report.contains("requests in") && !report.contains(" 0 requests") && !has_failures,
        "{report}"
    );
    Ok(())
}

fn members(site: &Site<'_>) -> Result<Vec<String>> {
    let members = site.json("scaling-group members web")?["members"].take();
    let healthy = members
        .as_array()
        .context("members")?
        .iter()
        .filter(|member| member["state"] == "SCALING_MEMBER_STATE_HEALTHY");
    healthy.map(|member| text(member, "instance_id")).collect()
}

/// Rolls out a disk without a system, and waits until a new member has failed.
fn roll_out_a_broken_image(site: &Site<'_>) -> Result<()> {
    let mut disk = vec![0; 1 << 20];
    // The boot sector halts the processor in a loop, and has the signature that firmware expects.
    disk[..3].copy_from_slice(&[0xf4, 0xeb, 0xfd]);
    disk[510..512].copy_from_slice(&[0x55, 0xaa]);
    let file = site.cloud.scratch().join("broken.raw");
    std::fs::write(&file, disk)?;
    site.ctl(&format!(
        "image import {} --name broken --user root",
        file.display()
    ))?;
    let before = members(site)?;
    site.ctl("scaling-group update web --image broken --type n1.micro --grace 15 --no-wait")?;
    eventually("a new member has failed", PATIENCE, || {
        let group = site.json("scaling-group show web")?;
        ensure!(group["problem"] != "", "{group}");
        Ok(())
    })?;
    ensure!(members(site)? == before);
    Ok(())
}

fn start_script(site: &Site<'_>) -> Result<String> {
    user_data::file(
        &site.cloud,
        "start",
        "#!/bin/sh\nhttpd -p 8080 -h /var/tmp/www </dev/null >/dev/null 2>&1\n",
    )
}

#[test]
#[ignore = "suite network"]
fn a_group_behind_a_name_scales_and_rolls_out_without_a_failed_request() -> Result<()> {
    site(|site| {
        site.ctl("uplink set-domain apps.nube.test --listen= --http-port 80")?;
        site.ctl("launch micro-container --name source")?;
        create_image(site, "v1")?;
        create_image(site, "v2")?;
        site.ctl("delete source")?;
        site.open_to("0.0.0.0/0")?;
        site.ctl("load-balancer create front --listener tcp:80:8080 --target-label app=web --health-path / --apply-security-groups")?;
        let script = start_script(site)?;
        site.ctl(&format!("scaling-group create web v1 --load-balancer front --size 2 --warmup 1 --drain 5 --user-data {script}"))?;
        site.ctl("publish front")?;
        let name = "front-default.apps.nube.test";
        let serves = |version| {
            answers(
                site,
                &[
                    "-H",
                    &format!("Host: {name}"),
                    &format!("http://{}.11", site.lan),
                ],
                version,
            )
        };
        serves("v1")?;
        under_load(site, name, || {
            site.ctl("scale web 6")?;
            site.ctl("scale web 2")?;
            site.ctl("scaling-group update web --image v2")?;
            serves("v2")?;
            roll_out_a_broken_image(site)?;
            serves("v2")
        })
    })
}

#[test]
#[ignore = "suite network"]
fn a_group_without_a_balancer_checks_its_new_members() -> Result<()> {
    site(|site| {
        site.ctl("scaling-group create web micro-container --size 2 --warmup 0")?;
        let first = members(site)?;
        let unchecked =
            site.cloud
                .try_ctl(&["scaling-group", "update", "web", "--replace-members"])?;
        ensure!(unchecked.err.contains("--ready-port"), "{unchecked:?}");
        let second = members(site)?;
        ensure!(
            second.len() == 2 && second.iter().all(|id| !first.contains(id)),
            "{second:?}"
        );
        let checked = site.cloud.try_ctl(&[
            "scaling-group",
            "update",
            "web",
            "--replace-members",
            "--ready-port",
            "22",
        ])?;
        ensure!(!checked.err.contains("--ready-port"), "{checked:?}");
        checked.ok()?;
        ensure!(members(site)?.iter().all(|id| !second.contains(id)));
        roll_out_a_broken_image(site)
    })
}
