//! A student's guests reach their spending limit in the middle of a program.

use std::process::Stdio;

use super::*;

const STUDENT: &str = "default.linux-ada";
/// The count is in the shell's memory, so only the same process continues it.
const PROGRAM: &str =
    "(n=0; while :; do n=$((n+1)); echo $n >>/count; sleep 0.2; done) </dev/null >/dev/null 2>&1 &";
const GUESTS: [&str; 2] = ["server", "box"];

fn count(cloud: &Cloud, guest: &str) -> Result<u64> {
    let line = format!("--project {STUDENT} exec {guest} -- tail -n 1 /count");
    Ok(ctl(cloud, &line)?.trim().parse()?)
}

fn await_sleep(cloud: &Cloud, guest: &str, is_asleep: bool) -> Result<()> {
    cloud.until(&format!("{guest} sleeps: {is_asleep}"), || {
        let shown = cloud.json(&["--project", STUDENT, "show", guest])?;
        ensure!(shown["sleep"]["asleep"] == is_asleep, "{shown}");
        Ok(())
    })
}

fn create_class(cloud: &Cloud) -> Result<()> {
    cloud.import("micro")?;
    let roster = cloud.scratch().join("roster.csv");
    std::fs::write(&roster, "ada@example.com")?;
    ctl(cloud, "child allow --children 1")?;
    ctl(cloud, "image share micro-container --children")?;
    let roster = roster.display();
    let create = format!(
        "class create linux --roster {roster} --links {roster}.links --image micro --limit 5 \
         --ends 30d --instances 2 --exposed-ports 1 --allowed-types n1.micro,c1.micro --yes"
    );
    ctl(cloud, &create)?;
    ctl(
        cloud,
        &format!("--project {STUDENT} launch micro-container --name box"),
    )
    .map(drop)
}

#[test]
#[ignore = "suite billing"]
fn a_program_continues_when_the_teacher_raises_the_limit() -> Result<()> {
    let cloud = &containers(1)?;
    create_class(cloud)?;
    for guest in GUESTS {
        let start = [
            "--project",
            STUDENT,
            "exec",
            guest,
            "--",
            "sh",
            "-c",
            PROGRAM,
        ];
        cloud.until("the program starts", || cloud.ctl(&start))?;
    }
    ctl(
        cloud,
        &format!(
            "--project {STUDENT} security-group add-rule default --protocol tcp --port 22 --from 0.0.0.0/0"
        ),
    )?;
    let exposed = cloud.json(&["--project", STUDENT, "expose", "server", "22"])?;
    let ssh_url = format!(
        "telnet://{}:{}",
        text(&exposed, "public_address")?,
        exposed["public_port"]
    );
    let banner = || {
        shell(&format!(
            "curl -s --noproxy '*' --max-time 5 {ssh_url} </dev/null || true"
        ))
    };
    // An open session must neither keep the guest awake nor wake it.
    let mut session =
        cloud.command(&["--project", STUDENT, "exec", "server", "--", "sleep", "600"])?;
    let mut session = session.stdin(Stdio::null()).stderr(Stdio::null()).spawn()?;
    cloud.until("SSH answers", || {
        ensure!(banner()?.starts_with("SSH-"));
        Ok(())
    })?;

    ctl(cloud, "class update linux --limit 0.000001")?;
    for guest in GUESTS {
        await_sleep(cloud, guest, true)?;
        let refusal = count(cloud, guest)
            .err()
            .context("a command has woken it")?;
        ensure!(
            format!("{refusal:#}").contains("spending limit"),
            "{refusal:#}"
        );
    }
    assert_eq!(banner()?, "");
    session.kill()?;
    session.wait()?;

    ctl(cloud, "class update linux --limit 5")?;
    for guest in GUESTS {
        await_sleep(cloud, guest, false)?;
        let at_wake = count(cloud, guest)?;
        cloud.until("the program counts on", || {
            ensure!(count(cloud, guest)? > at_wake);
            Ok(())
        })?;
    }
    cloud.verify_bill()
}
