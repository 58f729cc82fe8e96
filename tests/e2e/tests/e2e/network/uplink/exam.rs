//! An exam closes every way between a student's project and the outside. Bob has no exam, and
//! is the control.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_e2e::class::{self, project};
use nube_e2e::{AT_ONCE, containers, resolver};
use nube_harness::storage::text;
use nube_harness::{Internet, run, within};

use super::{CLIENT_V6, ECHO, Site, WEB, connect, echoes, lan, site, site_on};

struct Student<'a> {
    site: &'a Site<'a>,
    name: &'static str,
    /// The file with the student's own credentials.
    config: String,
    exposed: SocketAddr,
    url: String,
}

impl<'a> Student<'a> {
    /// Opens each way that a student can open.
    fn prepare(site: &'a Site<'a>, name: &'static str) -> Result<Self> {
        let own = |line: &str| site.json(&format!("--project {} {line}", project(name)));
        let token = site.cloud.scratch().join(name);
        site.ctl(&format!("principal create {name}"))?;
        own(&format!("principal role {name} member"))?;
        own(&format!(
            "access-key create --principal {name} --role member --save {}",
            token.display()
        ))?;
        site.ctl(&format!(
            "--project {} cp {} server:/probe",
            project(name),
            site.probe.path().display()
        ))?;
        let serve = format!(
            "for it in 'serve {WEB}' 'echo {ECHO}'; do (/probe $it </dev/null 2>/dev/null &) | head -n 1; done"
        );
        class::run(&site.cloud, name, &serve)?;
        own("security-group add-rule default --protocol any --from 0.0.0.0/0")?;
        let port = own(&format!("expose server {ECHO}"))?;
        Ok(Self {
            site,
            name,
            config: site.cloud.config_with_token(&token)?,
            exposed: format!("{}:{}", text(&port, "public_address")?, port["public_port"])
                .parse()?,
            url: text(&own(&format!("publish server {WEB}"))?, "url")?,
        })
    }

    fn ctl(&self, line: &str) -> Result<String> {
        self.site.ctl(&format!("--config {} {line}", self.config))
    }

    /// Returns the result of each way, in the order: out, DNS, exposed port, name, command.
    fn ways(&self, outside_port: u16) -> [Result<()>; 5] {
        let in_server = |script: &str| class::run(&self.site.cloud, self.name, script).map(drop);
        let visit_name = || {
            let mut curl = Command::new("curl");
            let page =
                run(curl.args(["--silent", "--noproxy", "*", "--max-time", "3", &self.url]))?
                    .ok()?;
            ensure!(page.ends_with("server"), "{page}");
            Ok(())
        };
        [
            in_server(&format!(
                "nc -w 1 {} {outside_port} -e true",
                Internet::ADDRESS
            )),
            in_server(&format!(
                "timeout 2 nslookup answers.example.test | grep {}",
                Internet::ADDRESS
            )),
            self.site.internet.run(|| echoes(&connect(self.exposed)?)),
            visit_name(),
            self.ctl("exec server -- true").map(drop),
        ]
    }

    fn assert_ways(&self, outside_port: u16, are_open: bool) -> Result<()> {
        within(
            &format!("the ways of {} are open: {are_open}", self.name),
            AT_ONCE * 2,
            || {
                let ways = self.ways(outside_port);
                ensure!(ways.iter().all(|way| way.is_ok() == are_open), "{ways:#?}");
                Ok(())
            },
        )
    }
}

#[test]
#[ignore = "suite network"]
fn an_exam_cuts_a_project_off_until_its_end() -> Result<()> {
    site_on(
        || containers(2),
        |site| {
            resolver::on_loopback(&site.cloud)?;
            let outside = site
                .internet
                .run(|| Ok(TcpListener::bind((Internet::ADDRESS, 0))?))?;
            let port = outside.local_addr()?.port();
            std::thread::spawn(move || outside.incoming().for_each(drop));
            let options = "--image micro-container --instances 2 --exposed-ports 1 --names 1";
            class::create(&site.cloud, &["ada", "bob"], options)?;
            let (ada, bob) = (
                Student::prepare(site, "ada")?,
                Student::prepare(site, "bob")?,
            );
            ada.assert_ways(port, true)?;
            let open_connection = site.internet.run(|| connect(ada.exposed))?;
            echoes(&open_connection)?;

            let exam = site.json("class exam linux ada@example.com --until 1h")?;
            ensure!(
                exam["exams"][0]["unconfirmed"] == serde_json::json!([]),
                "{exam}"
            );
            ensure!(
                echoes(&open_connection).is_err(),
                "an open connection goes on"
            );
            ada.assert_ways(port, false)?;
            bob.assert_ways(port, true)?;
            let refusal = ada
                .ctl("ssh server -- true")
                .err()
                .context("a tunnel has opened")?;
            ensure!(format!("{refusal:#}").contains("exam"), "{refusal:#}");

            ada.ctl("network attach-gateway default")?;
            ada.ctl("launch micro-container --name second --wait running")?;
            let from_second = format!(
                "--project {} exec second -- nc -w 1 {} {port} -e true",
                project("ada"),
                Internet::ADDRESS
            );
            ensure!(
                site.ctl(&from_second).is_err(),
                "a new server has a way out"
            );

            site.ctl("class exam linux --end")?;
            ada.assert_ways(port, true)?;
            site.ctl(&from_second)?;

            site.cloud.process("node-1")?.kill()?;
            site.cloud.process("node-2")?.kill()?;
            let exam = site.ctl("class exam linux --until 1h")?;
            ensure!(exam.contains("exam: ") && exam.contains("node-"), "{exam}");
            site.cloud.start().map(drop)
        },
    )
}

#[test]
#[ignore = "suite network"]
fn an_exam_closes_ipv6_a_public_address_and_the_lan() -> Result<()> {
    site(|site| {
        let lan = &site.lan;
        lan::plug_in(site, &site.bridge, &format!("{lan}.100"))?;
        site.ctl("uplink add-ipv6 2001:db8:1::/64")?;
        site.ctl(&format!(
            "uplink add-network lan {lan}.224/27 --interface eth0 --router {lan}.1"
        ))?;
        let options = "--image micro-container --instances 3 --addresses 1";
        class::create(&site.cloud, &["ada"], options)?;
        site.ctl(&format!("uplink grant lan {}", project("ada")))?;
        let own = |line: &str| format!("--project {} {line}", project("ada"));
        site.ctl(&own("subnet update default --public-ipv6"))?;
        for range in ["0.0.0.0/0", "::/0"] {
            site.ctl(&own(&format!(
                "security-group add-rule default --protocol any --from {range}"
            )))?;
        }
        for (guest, option) in [("web", "--public-address"), ("desk", "--network lan")] {
            site.ctl(&own(&format!(
                "launch micro-container --name {guest} --wait running {option}"
            )))?;
            site.ctl(&own(&format!(
                "cp {} {guest}:/probe",
                site.probe.path().display()
            )))?;
        }
        let ways = [
            ("web", "ipv6", CLIENT_V6.to_owned()),
            ("web", "elastic_address", Internet::ADDRESS.to_string()),
            ("desk", "private_ip", format!("{lan}.100")),
        ];
        let assert_ways = |are_open: bool| {
            ways.iter().try_for_each(|(guest, field, peer)| {
                let shown = site.json(&own(&format!("show {guest}")))?;
                let ssh = (text(&shown, field)?.parse::<IpAddr>()?, 22).into();
                within(&format!("{field} is open: {are_open}"), AT_ONCE * 2, || {
                    let inbound = site.internet.run(|| connect(ssh));
                    ensure!(inbound.is_ok() == are_open, "{inbound:?}");
                    // The peer refuses the discard port, which proves that a packet has reached it.
                    let outbound =
                        site.ctl(&own(&format!("exec {guest} -- /probe connect {peer} 9")))?;
                    ensure!((outbound.trim() == "refused") == are_open, "{outbound}");
                    Ok(())
                })
            })
        };
        assert_ways(true)?;
        site.ctl("class exam linux --until 1h")?;
        assert_ways(false)?;
        site.ctl("class exam linux --end")?;
        assert_ways(true)
    })
}
