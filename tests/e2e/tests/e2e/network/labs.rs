//! Labs from the manual's file and from a Kathará folder, alone and for a class.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use nube_e2e::lab::{self, Server};
use nube_e2e::{class, ctl};
use nube_harness::{Cloud, Cloudctl, workspace};

const FETCH: &str = "curl --silent --max-time 3 http://www.example.test/";
const PAGE: &str = "Hello from the lab";

fn file_of_the_manual(cloud: &Cloud) -> Result<PathBuf> {
    let guide = fs::read_to_string(workspace().join("docs/guides/labs.md"))?;
    let block = guide
        .split("```")
        .find_map(|block| block.strip_prefix("toml\n"));
    let file = cloud.scratch().join("lab.toml");
    fs::write(&file, block.context("the example")?)?;
    Ok(file)
}

fn up(cloud: &Cloud, path: &Path, options: &str) -> Result<String> {
    let line = format!("lab up {} {options}", path.display());
    let finished = cloud.try_ctl(&Vec::from_iter(line.split_whitespace()))?;
    ensure!(!finished.err.contains("start script"), "{}", finished.err);
    finished.ok()
}

fn await_servers(cloud: &Cloud, name: &str, summary: &str) -> Result<()> {
    cloud.until(&format!("lab {name} has {summary}"), || {
        let list = ctl(cloud, "lab list")?;
        ensure!(
            list.lines()
                .any(|line| line.starts_with(name) && line.ends_with(&format!(" {summary}"))),
            "{list}"
        );
        Ok(())
    })
}

#[test]
#[ignore = "suite network"]
fn the_lab_of_the_manual_works_after_each_change() -> Result<()> {
    let cloud = lab::cloud(1, &["network-lab"])?;
    let file = file_of_the_manual(&cloud)?;
    let client = Server {
        cloud: &cloud,
        project: "default",
        name: "routing-client",
    };
    let web = Server {
        name: "routing-web",
        ..client
    };
    up(&cloud, &file, "")?;
    assert_eq!(client.run(FETCH)?, PAGE);
    assert_eq!(client.run("hostname")?, "client");

    web.run("echo changed >/var/www/html/index.html")?;
    ctl(&cloud, "delete routing-router --yes --wait")?;
    up(&cloud, &file, "")?;
    client.await_output(FETCH, "changed")?;
    ctl(&cloud, "lab stop routing")?;
    ctl(&cloud, "lab wake routing")?;
    client.await_output(FETCH, "changed")?;

    // A reboot from inside also takes back what was changed in the network.
    let router = Server {
        name: "routing-router",
        ..client
    };
    router.run("nft add table inet wall; nft add chain inet wall closed '{ type filter hook forward priority 0; policy drop; }'")?;
    ensure!(client.run(FETCH).is_err(), "the firewall lets it pass");
    router.run("(sleep 1; reboot) >/dev/null 2>&1 &")?;
    client.await_output(FETCH, "changed")?;
    assert!(!ctl(&cloud, "lab show routing")?.contains("script failed"));
    router.run("sh /var/lib/nube-lab/boot || true")?;
    cloud.until("the failed script is shown", || {
        ensure!(ctl(&cloud, "lab show routing")?.contains("script failed"));
        Ok(())
    })?;

    ctl(&cloud, "segment unplug routing-web eth1")?;
    ctl(&cloud, "lab reset routing --yes")?;
    assert_eq!(client.run(FETCH)?, PAGE);
    ctl(&cloud, "lab delete routing --yes")?;
    assert!(!ctl(&cloud, "segment list")?.contains("routing"));
    cloud.verify_bill()
}

#[test]
#[ignore = "suite network"]
fn a_lab_sleeps_in_spite_of_its_frames_and_wakes_as_a_whole() -> Result<()> {
    const FILE: &str = r#"
sleep_after = "10s"
[servers.box]
image = "micro-container"
interfaces = ["lan"]
start = "ip address add 10.5.0.1/24 dev eth1; ping 10.5.0.2 >/tmp/answers &"
[servers.vm]
image = "micro"
interfaces = ["lan/02:00:00:00:00:07"]
start = "ip address add 10.5.0.2/24 dev eth1"
"#;
    let cloud = lab::cloud(2, &["micro-container", "micro"])?;
    let file = cloud.scratch().join("mixed.toml");
    fs::write(&file, FILE)?;
    up(&cloud, &file, "")?;
    let container = Server {
        cloud: &cloud,
        project: "default",
        name: "mixed-box",
    };
    container.await_output(
        "ping -c 1 -W 1 10.5.0.2; cat /proc/net/arp",
        "02:00:00:00:00:07",
    )?;
    await_servers(&cloud, "mixed", "2 asleep")?;

    container.run("true")?;
    await_servers(&cloud, "mixed", "2 running")?;
    container.await_answer("10.5.0.2")?;
    ctl(&cloud, "lab sleep mixed")?;

    // A server outside the lab keeps sending to it.
    ctl(
        &cloud,
        "launch micro-container --name visitor --segment mixed.lan --wait running",
    )?;
    let visitor = Server {
        name: "visitor",
        ..container
    };
    visitor.run("ip address add 10.5.0.3/24 dev eth1; ping -c 5 10.5.0.2 || true")?;
    ensure!(
        ctl(&cloud, "lab list")?.contains("2 asleep"),
        "frames have woken it"
    );
    ctl(&cloud, "lab wake mixed")?;
    visitor.await_answer("10.5.0.2")?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite network"]
fn a_kathara_folder_runs_as_it_is() -> Result<()> {
    const RIP: &str = "router rip\n network 10.0.0.0/8\n timers basic 5 30 30\n";
    const FILES: [(&str, &str); 8] = [
        (
            "lab.conf",
            "LAB_NAME=\"Two routers\"\r\npc_a[0]=\"A/02:00:00:00:00:0a\"\r\nr1[0]=A\r\nr1[1]=B\r\nr1[image]=\"kathara/frr\"\r\nr2[0]=B\r\n",
        ),
        (
            "pc_a.startup",
            "ip address add 10.0.1.7/24 dev eth0\r\nip route add default via 10.0.1.1\r\n",
        ),
        (
            "r1.startup",
            "ip address add 10.0.1.1/24 dev eth0\nip address add 10.0.2.1/24 dev eth1\nsystemctl start frr\n",
        ),
        (
            "r2.startup",
            "ifconfig eth0 10.0.2.2/24 up\nsystemctl start frr\n",
        ),
        ("r1/etc/frr/daemons", "zebra=yes\nripd=yes\n"),
        ("r2/etc/frr/daemons", "zebra=yes\nripd=yes\n"),
        ("r1/etc/frr/frr.conf", RIP),
        ("r2/etc/frr/frr.conf", RIP),
    ];
    let cloud = lab::cloud(1, &["network-lab"])?;
    let folder = cloud.scratch().join("kathara-lab_rip");
    for (path, content) in FILES {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().context("a folder")?)?;
        fs::write(path, content)?;
    }
    up(&cloud, &folder, "")?;
    let pc = Server {
        cloud: &cloud,
        project: "default",
        name: "rip-pc-a",
    };
    pc.await_answer("10.0.2.2")?;
    assert_eq!(
        pc.run("cat /sys/class/net/eth0/address")?,
        "02:00:00:00:00:0a"
    );
    let router = Server {
        name: "rip-r2",
        ..pc
    };
    assert_eq!(
        router.run("ls /sys/class/net | grep -x -e 'eth.*' -e nube0; ip route show default")?,
        "eth0\nnube0"
    );
    router.await_output("vtysh --command 'show ip route rip'", "10.0.1.0/24")
}

#[test]
#[ignore = "suite identity"]
fn each_student_has_a_lab_of_their_own() -> Result<()> {
    let cloud = lab::cloud(2, &["network-lab"])?;
    up(&cloud, &file_of_the_manual(&cloud)?, "--without-servers")?;
    let roster = create_class(&cloud, "ada@example.com\nbob@example.com\n", "routing")?;
    let projects = ["ada", "bob"].map(class::project);
    let [ada, bob] = [0, 1].map(|index| Server {
        cloud: &cloud,
        project: &projects[index],
        name: "lab-client",
    });
    let [ada_web, bob_web] = [ada, bob].map(|client| Server {
        name: "lab-web",
        ..client
    });
    ada.await_output(FETCH, PAGE)?;
    bob.await_output(FETCH, PAGE)?;

    let (own, other) = (ada_web.capture("eth1", 5)?, bob_web.capture("eth1", 5)?);
    ada.run(&format!("{FETCH}?from-ada"))?;
    assert_eq!((own.count("from-ada")?, other.count("from-ada")?), (1, 0));

    ctl(
        &cloud,
        &format!("class hand-out linux {}", roster.display()),
    )?;
    for server in [ada, ada_web, bob_web] {
        server.await_output("cat ~/roster.csv", "ada@example.com")?;
    }
    ada.run("mkdir ~/task; echo client >~/task/answer")?;
    ada_web.run("mkdir ~/task; echo web >~/task/answer; echo broken >/var/www/html/index.html")?;
    let archive = cloud.scratch().join("task.zip");
    ctl(
        &cloud,
        &format!("class collect linux task --to {}", archive.display()),
    )?;
    let texts = class::texts(fs::read(archive)?)?;
    for server in ["client", "web"] {
        let answer = texts.get(&format!("ada@example.com/{server}/answer"));
        assert_eq!(answer.map(|text| text.trim()), Some(server), "{texts:?}");
    }

    ctl(&cloud, "class reset linux ada@example.com --yes")?;
    ada.await_output(FETCH, PAGE)?;
    ctl(&cloud, "class reset linux ada@example.com --undo --yes")?;
    ada.await_output(FETCH, "broken")?;
    ctl(&cloud, "class sleep linux")?;
    cloud.until("both labs sleep", || {
        let table = ctl(&cloud, "class show linux")?;
        ensure!(table.matches("3 asleep").count() == 2, "{table}");
        Ok(())
    })?;
    ctl(
        &cloud,
        "class hours linux Mon 3:00-3:01 --zone UTC --binding",
    )?;
    cloud.until("the hours are the reason", || {
        let shown = ctl(&cloud, &format!("--project {} show lab-web", projects[0]))?;
        ensure!(shown.contains("until the next lesson"), "{shown}");
        Ok(())
    })?;
    ctl(&cloud, "class delete linux --yes")?;
    cloud.until("the lab is free", || {
        ctl(&cloud, "lab delete routing --yes")
    })?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite identity"]
fn an_undo_brings_back_the_cables_and_the_servers_of_the_earlier_lab() -> Result<()> {
    let server = |name: &str, segment: &str, number: u8| {
        format!(
            "[servers.{name}]\nimage = \"micro-container\"\ninterfaces = [\"{segment}\"]\nstart = \"ip address add 10.5.0.{number}/24 dev eth1\"\n"
        )
    };
    let cloud = lab::cloud(1, &["micro-container"])?;
    let file = cloud.scratch().join("week.toml");
    fs::write(&file, server("pc", "first", 1) + &server("old", "first", 2))?;
    up(&cloud, &file, "--without-servers")?;
    create_class(&cloud, "ada@example.com", "week")?;
    let project = class::project("ada");
    let [pc, old, new] = ["lab-pc", "lab-old", "lab-new"].map(|name| Server {
        cloud: &cloud,
        project: &project,
        name,
    });
    let in_project = |line: &str| ctl(&cloud, &format!("--project {project} {line}"));
    let await_stop = |server: Server<'_>| {
        cloud.until("a server has stopped", || {
            ensure!(
                in_project(&format!("show {} -o json", server.name))?
                    .contains("\"INSTANCE_STATE_STOPPED")
            );
            Ok(())
        })
    };

    pc.await_answer("10.5.0.2")?;
    old.run("echo first >~/task")?;
    ctl(&cloud, "class reset linux --yes")?;
    old.await_output("ls ~/task || echo reset", "reset")?;
    pc.await_answer("10.5.0.2")?;
    for server in [pc, old] {
        server.run("echo second >~/task")?;
    }

    fs::write(
        &file,
        "type = \"c1.small\"\n".to_owned()
            + &server("pc", "second", 1)
            + &server("new", "second", 3),
    )?;
    up(&cloud, &file, "--without-servers")?;
    cloud.until("the last reset is over", || {
        ctl(&cloud, "class reset linux --yes")
    })?;
    pc.await_output("ls ~/task || echo reset", "reset")?;
    pc.await_answer("10.5.0.3")?;
    assert!(in_project("show lab-pc")?.contains("c1.small"));
    ctl(&cloud, "class start linux")?;
    in_project("lab wake lab")?;
    await_stop(old)?;

    ctl(&cloud, "class reset linux --undo --yes")?;
    for server in [pc, old] {
        server.await_output("cat ~/task", "second")?;
    }
    pc.await_answer("10.5.0.2")?;
    await_stop(new)?;

    // The student's own reset gets the quota for a lab that has grown.
    fs::write(
        &file,
        ["a", "b", "c"]
            .map(|name| server(name, "third", 9))
            .concat()
            + &server("pc", "third", 1),
    )?;
    up(&cloud, &file, "--without-servers")?;
    cloud.until("the undo is over", || in_project("lab reset lab --yes"))?;
    pc.await_answer("10.5.0.9")?;
    await_stop(old)
}

fn create_class(cloud: &Cloud, addresses: &str, lab: &str) -> Result<PathBuf> {
    let path = cloud.scratch().join("roster.csv");
    fs::write(&path, addresses)?;
    let roster = path.display();
    ctl(cloud, "child allow --children 2")?;
    ctl(
        cloud,
        &format!(
            "class create linux --roster {roster} --links {roster}.links --lab {lab} --limit 5 --ends 30d"
        ),
    )?;
    Ok(path)
}
