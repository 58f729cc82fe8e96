//! OpenTofu and the AWS provider apply, change and destroy `docs/examples/opentofu`.

use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_e2e::Probe;
use nube_harness::{Aws, Cloud, Cloudctl, Internet, run, shim_of};
use serde_json::Value;

use super::{Host, nothing_is_left, output, with_cluster};

const PROBE: &str = "/srv/probe";
const OPTIONS: [&str; 6] = [
    "-Fnone",
    "-ikey",
    "-oBatchMode=yes",
    "-oConnectTimeout=10",
    "-oStrictHostKeyChecking=accept-new",
    "-oUserKnownHostsFile=known_hosts",
];
const CHANGES: &str = r#"
instance_type = "t3.small"
open_ports    = [22, 7000]
tags          = { "cost center" = "R&D <1>" }
"#;

struct Site<'a> {
    cloud: &'a Cloud,
    aws: &'a Aws,
    internet: &'a Internet,
}

impl Site<'_> {
    fn tofu(&self, line: &str) -> Result<String> {
        let mut command = self.aws.command("conda", "tofu")?;
        command.env("TF_CLI_ARGS", "-no-color").env("TF_INPUT", "0");
        command.env("TF_VAR_public_key_file", "key.pub");
        output(command.args(line.split(' ')))
    }

    fn init(&self) -> Result<()> {
        let aws = self.aws;
        aws.copy("docs/examples/opentofu")?;
        let mut keygen = Command::new("ssh-keygen");
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]);
        run(keygen.arg(aws.home.join("key")))?.ok()?;
        std::os::unix::fs::symlink(Aws::tools("conda")?.join("mirror"), aws.home.join("mirror"))?;
        self.tofu("init -plugin-dir=mirror").map(drop)
    }

    fn apply(&self) -> Result<()> {
        self.tofu("apply -auto-approve")?;
        let plan = self.tofu("plan -detailed-exitcode");
        plan.context("the second plan is not empty").map(drop)
    }

    /// The attributes of a resource, as the provider read them from the endpoint.
    fn resource(&self, address: &str) -> Result<Value> {
        let mut show = self.aws.command("conda", "tofu")?;
        let state: Value = serde_json::from_str(&run(show.args(["show", "-json"]))?.ok()?)?;
        let all = state["values"]["root_module"]["resources"].as_array();
        let found = all
            .into_iter()
            .flatten()
            .find(|resource| resource["address"] == address);
        Ok(found.with_context(|| format!("no {address}"))?["values"].clone())
    }

    /// Runs one of OpenSSH's programs in the mock internet.
    fn openssh(&self, program: &str, args: &[&str]) -> Result<String> {
        self.cloud.until(program, || {
            self.internet.run(|| {
                let mut command = Command::new(program);
                command.current_dir(&self.aws.home);
                command.env_remove("SSH_AUTH_SOCK").args(OPTIONS);
                Ok(run(command.args(args))?.ok()?.trim().to_owned())
            })
        })
    }

    /// Goes through the guest agent, which needs no network.
    fn probe(&self, id: &str, args: &[&str]) -> Result<String> {
        let said = self
            .cloud
            .ctl(&[&["exec", id, "--", PROBE], args].concat())?;
        Ok(said.trim().to_owned())
    }

    /// Asks the guest's metadata service.
    fn metadata(&self, id: &str, method: &str, path: &str, header: &str) -> Result<String> {
        self.cloud.until(path, || {
            let said = self.probe(id, &["http", method, "169.254.169.254", "80", path, header])?;
            ensure!(said.starts_with("HTTP/1.1 200"), "{said}");
            let (_, body) = said.split_once("\r\n\r\n").context("no body")?;
            Ok(body.to_owned())
        })
    }

    fn metadata_agrees(&self, id: &str) -> Result<()> {
        let ttl = "X-aws-ec2-metadata-token-ttl-seconds: 600";
        let token = self.metadata(id, "PUT", "/latest/api/token", ttl)?;
        let token = format!("X-aws-ec2-metadata-token: {token}");
        let get = |path: &str| self.metadata(id, "GET", &format!("/latest/{path}"), &token);
        let instance = self.resource("aws_instance.web")?;
        let vpc = self.resource("aws_vpc.main")?;
        let mac = get("meta-data/mac")?;
        let port = |leaf: &str| format!("network/interfaces/macs/{mac}/{leaf}");
        let zone = "placement/availability-zone";
        for (path, expected) in [
            ("instance-id".to_owned(), &instance["id"]),
            ("ami-id".to_owned(), &instance["ami"]),
            ("local-ipv4".to_owned(), &instance["private_ip"]),
            (zone.to_owned(), &instance["availability_zone"]),
            (
                port("interface-id"),
                &instance["primary_network_interface_id"],
            ),
            (port("subnet-id"), &instance["subnet_id"]),
            (
                port("security-group-ids"),
                &instance["vpc_security_group_ids"][0],
            ),
            (port("vpc-id"), &vpc["id"]),
            (port("owner-id"), &vpc["owner_id"]),
        ] {
            assert_eq!(get(&format!("meta-data/{path}"))?, *expected, "{path}");
        }
        let document: Value = serde_json::from_str(&get("dynamic/instance-identity/document")?)?;
        assert_eq!(document["accountId"], vpc["owner_id"], "{document:#}");
        assert_eq!(document["imageId"], instance["ami"], "{document:#}");
        let public = get("meta-data/public-ipv4")?;
        assert_eq!(public, self.tofu("output -raw public_ip")?);
        Ok(())
    }

    fn the_default_route_decides(&self, id: &str) -> Result<()> {
        let server = self
            .internet
            .run(|| Ok(TcpListener::bind((Internet::ADDRESS, 0))?))?;
        let port = server.local_addr()?.port().to_string();
        std::thread::spawn(move || server.incoming().for_each(drop));
        let address = Internet::ADDRESS.to_string();
        let becomes = |what: &str, is_open: bool| {
            self.cloud.until(what, || {
                let said = self.probe(id, &["connect", &address, &port])?;
                ensure!((said == "open") == is_open, "{said}");
                Ok(())
            })
        };
        becomes("the guest reaches the internet", true)?;
        self.tofu("destroy -auto-approve -target=aws_route.internet")?;
        becomes("without the route it does not", false)?;
        self.apply()?;
        becomes("with the route it does again", true)
    }

    fn changes_apply_in_place(&self, id: &str, login: &str, address: &str) -> Result<()> {
        std::fs::write(self.aws.home.join("terraform.tfvars"), CHANGES)?;
        self.apply()?;
        assert_eq!(self.tofu("output -raw instance_id")?, id);
        let shown = self.cloud.json(&["show", id])?;
        assert_eq!(shown["instance_type"], "n1.small", "{shown:#}");
        assert_eq!(shown["labels"]["cost center"], "R&D <1>", "{shown:#}");
        assert_eq!(shown["labels"]["project"], Value::Null, "{shown:#}");
        let serve = format!("{PROBE} serve 7000 </dev/null >/dev/null 2>&1 &");
        self.openssh("ssh", &[login, &serve])?;
        let ask = || nube_e2e::ask(self.internet, address, 7000);
        self.cloud.until("the new port is open", ask).map(drop)
    }
}

#[test]
#[ignore = "suite site"]
fn a_container_is_applied_and_destroyed() -> Result<()> {
    // The provider would wait another 40 seconds for the volume.
    let options =
        "-var=image=micro-container -var=instance_type=c1.micro -exclude=aws_ebs_volume.data";
    with_cluster(&[Host::Real], |cloud, aws, internet| {
        let site = Site {
            cloud,
            aws,
            internet,
        };
        cloud.import("micro-container")?;
        site.init()?;
        site.tofu(&format!("apply -auto-approve {options}"))?;
        let list = cloud.json(&["list"])?;
        shim_of(list["instances"][0]["id"].as_str().context("an id")?)?;
        site.tofu(&format!("plan -detailed-exitcode {options}"))
            .context("the second plan is not empty")?;
        site.tofu(&format!("destroy -auto-approve {options}"))?;
        nothing_is_left(cloud)
    })
}

#[test]
#[ignore = "suite site"]
fn opentofu_applies_changes_and_destroys_the_example() -> Result<()> {
    with_cluster(&[Host::Real], |cloud, aws, internet| {
        let site = Site {
            cloud,
            aws,
            internet,
        };
        site.init()?;
        site.apply()?;

        let id = site.tofu("output -raw instance_id")?;
        let address = site.tofu("output -raw public_ip")?;
        let login = format!("root@{address}");
        let written = site.openssh("ssh", &[&login, "cat /srv/hello"])?;
        assert_eq!(written, "Hello from OpenTofu");
        let sectors = site.openssh("ssh", &[&login, "cat /sys/block/*/size"])?;
        assert!(
            sectors.lines().any(|line| line == "4194304"),
            "no 2 GiB disk: {sectors}"
        );
        let probe = Probe::build(cloud)?.path().display().to_string();
        site.openssh("scp", &[&probe, &format!("{login}:{PROBE}")])?;

        site.metadata_agrees(&id)?;
        site.the_default_route_decides(&id)?;
        site.changes_apply_in_place(&id, &login, &address)?;
        site.tofu("destroy -auto-approve")?;
        nothing_is_left(cloud)?;
        output(aws.command("boto3", "python")?.arg("leftovers.py")).map(drop)
    })
}
