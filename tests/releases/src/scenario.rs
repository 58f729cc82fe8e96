//! Creates every type of resource and notes the interface on the way. The same steps run
//! with a release's programs, to record it, and with the current ones, to compare. Add
//! steps for new features; do not remove any.

use std::fs;

use anyhow::{Result, ensure};
use nube_harness::{Internet, eventually, run};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::cluster::{Cluster, PATIENCE};
use crate::interface::{Facts, metrics, output};

const TENANTS: &str = "
    project create shop --instances 1 --vcpus 4
    project quota shop --memory-mib 1024 --images unlimited
    project create closed
    project delete closed --yes
    principal create alice
    principal create robot --service
    principal create former
    principal delete former
    principal role alice member --project shop
    principal role alice operator --cell
    principal role robot viewer --project default
    access-key create --principal robot --role viewer --project default --save robot.token
    context add robot --endpoint 127.0.0.1:7101 --ca cluster/pki/ca.pem --token-file robot.token
    ssh-key generate me
    ssh-key generate shop-key --project shop
    ssh-key generate former --project shop
    ssh-key delete former --project shop
    node label node-1 disk=ssd rack=b2
    node drain node-1
    node uncordon node-1
    node add spare-host
    cluster add spare-controller";

const NETWORKS: &str = "
    network create lab --cidr 10.1.0.0/24
    network create vault --cidr 10.2.0.0/24 --isolated
    network attach-gateway vault
    network detach-gateway vault
    subnet create back 10.1.1.0/24 --network lab
    security-group create front
    security-group add-rule front --ingress --protocol tcp --port 80-90 --from 0.0.0.0/0
    security-group add-rule front --ingress --protocol icmp --from default
    security-group add-rule front --egress --protocol udp --port 53 --to ::/0
    address allocate www
    address allocate direct
    address allocate unused
    address allocate former
    address release former
    address pool add 192.0.2.0/28";

/// `tiny` has nothing to boot, but its files are small enough for a fixture.
const INSTANCES: &str = "
    image import stand-in
    image import stand-in --project shop
    launch stand-in --name tiny --user-data user-data --wait running --network lab --subnet back
    launch stand-in --name gone --wait running --project shop --on-host-failure replace
    delete gone --wait --project shop
    launch stand-in --name idle --wait running --project shop
    stop idle --force --wait --project shop
    start idle --wait --project shop
    stop idle --force --wait --project shop
    launch micro --name web --label app=web --user-data user-data --dry-run
    launch micro --name web --label app=web --user-data user-data
    security-group attach web front
    address associate direct web
    load-balancer create entry --listener tcp:80:22 --listener udp:53 --target-label app=web --address www
    load-balancer drain entry web
    reboot tiny --force --wait";

const CONTAINERS: &str = "
    launch micro-container --name box
    snapshot create before --from box
    clone box twin --wait running
    stop twin --force --wait
    resize twin --disk 2
    image create template --from twin --version 1
    image share stand-in --with shop
    identity box
    snapshot show before";

/// Their output changes by itself, so only its fields are compared.
const QUERIES: &str = "
    status
    whoami
    show web
    why web
    explain web
    explain-path internet web --port 80
    network map
    network show lab
    subnet show back --network lab
    security-group show front
    address show www
    load-balancer show entry
    image show micro
    ssh-key show me
    project show shop
    principal show alice
    node show node-1
    cluster status
    cluster members
    context list
    context show robot
    bill verify";

const FAILURES: &str = "
    network delete lab
    launch --no-such-flag
    show no-such-instance
    project create shop
    launch stand-in --project shop --wait none
    --context robot network create forbidden
    ssh web -l no-such-user -- true
    ssh web -- exit 42";

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

pub struct Scenario<'a> {
    cluster: &'a Cluster,
    pub facts: Facts,
}

impl<'a> Scenario<'a> {
    /// Leaves the cluster running.
    pub fn run(cluster: &'a Cluster, controllers: u32) -> Result<Self> {
        let mut scenario = Self {
            cluster,
            facts: Facts::new(),
        };
        scenario.start(controllers)?;
        scenario.steps(TENANTS)?;
        scenario.steps(NETWORKS)?;
        cluster.import("micro")?;
        scenario.steps(INSTANCES)?;
        scenario.send_traffic()?;
        if cluster.programs.has_containers()? {
            cluster.import("micro-container")?;
            scenario.steps(CONTAINERS)?;
            scenario.exit_code("exec box -- no-such-program")?;
        }
        scenario.steps(QUERIES)?;
        lines(FAILURES).try_for_each(|line| scenario.exit_code(line))?;
        let bill = cluster.json("bill")?;
        let line = bill["lines"][0]["id"].as_str().unwrap_or_default();
        scenario.step(&format!("bill explain {line}"))?;
        scenario.facts.extend(metrics::facts(cluster)?);
        Ok(scenario)
    }

    /// Runs a command that must succeed, and notes the fields of its JSON output.
    pub fn step(&mut self, line: &str) -> Result<Value> {
        let text = self.cluster.ctl(&format!("{line} -o json"))?;
        let value = match text.trim() {
            "" => Value::Null,
            text => serde_json::from_str(text)?,
        };
        self.facts.extend(output::json_facts(line, &value));
        Ok(value)
    }

    pub fn exit_code(&mut self, line: &str) -> Result<()> {
        let code = self.cluster.try_ctl(line)?.code.unwrap_or(-1);
        self.facts.insert(format!("exit {code} cloudctl {line}"));
        Ok(())
    }

    fn steps(&mut self, text: &str) -> Result<()> {
        lines(text).try_for_each(|line| self.step(line).map(drop))
    }

    fn start(&mut self, controllers: u32) -> Result<()> {
        let cluster = self.cluster;
        self.step(&format!("up {}", cluster.sizes(controllers, 1)?))?;
        cluster.ctl("down")?;
        self.exit_code("list --timeout 1")?;
        // The smallest interval, so that a fixture has a snapshot with resources in it.
        for name in cluster.controllers() {
            let path = cluster.dir().join(name).join("controller.toml");
            let mut config: toml::Table = fs::read_to_string(&path)?.parse()?;
            config.insert("snapshot_every_entries".into(), 100.into());
            fs::write(path, config.to_string())?;
        }
        cluster.ctl("up")?;
        self.exit_code("list")?;
        for name in ["cloud-controller", "cloud-agent"] {
            for line in ["--version", "--no-such-flag", "run --config no-such-file"] {
                let finished = run(&mut cluster.command(&cluster.programs, name, line))?;
                let code = finished.code.unwrap_or(-1);
                self.facts.insert(format!("exit {code} {name} {line}"));
            }
        }
        self.write_inputs()
    }

    fn write_inputs(&self) -> Result<()> {
        let home = self.cluster.home();
        fs::write(home.join("user-data"), "#!/bin/true\n# release fixture\n")?;
        // A boot sector that halts: `cli; hlt; jmp` back to `hlt`.
        let mut disk = vec![0_u8; 64 * 1024];
        disk[..4].copy_from_slice(&[0xfa, 0xf4, 0xeb, 0xfd]);
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        let manifest = json!({
            "name": "stand-in", "version": "1", "architecture": "x86_64", "user": "root",
            "disk": {
                "file": "disk.raw", "format": "raw", "sha256": hex::encode(Sha256::digest(&disk)),
                "size_bytes": disk.len(), "virtual_size_bytes": disk.len(),
            },
        });
        fs::create_dir(home.join("stand-in"))?;
        fs::write(home.join("stand-in/disk.raw"), disk)?;
        fs::write(home.join("stand-in/image.json"), manifest.to_string())?;
        Ok(())
    }

    fn send_traffic(&self) -> Result<()> {
        let internet = Internet::create()?;
        let ping = format!("ping -c 2 -s 1000 {}", Internet::ADDRESS);
        self.cluster.ssh("web", &ping)?;
        drop(internet);
        eventually("the traffic is reported", PATIENCE, || {
            let web = self.cluster.json("show web")?;
            ensure!(web["internet_bytes_out"] != "0", "no bytes yet");
            Ok(())
        })
    }
}
