//! Creates every type of resource and notes the interface on the way. The same steps run
//! with a release's programs, to record it, and with the current ones, to compare. Add
//! steps for new features; do not remove any.

use std::fs;

use anyhow::{Context, Result, ensure};
use nube_harness::{Internet, eventually, run};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::cluster::{Cluster, PATIENCE};
use crate::interface::{Facts, ec2, metrics, output};
use crate::person;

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

/// No month reaches a threshold of the budget, and `acme` never uses its credit. The webhooks
/// call a closed port in the cluster's own network namespace.
const BILLING: &str = "
    project onboard acme --user carol --instances 2
    type create m1.tiny --vcpus 1 --memory 128M --disk 1G --price 0.004
    type create m1.former --vcpus 2 --memory 256M --disk 1G --price 0.008
    type retire m1.former
    type alias t3.nano m1.tiny
    node overcommit node-1 --cpu 400 --disk 150
    invoice seller --name Hosting --street Weg --city Berlin --country DE --vat-id DE136695976 --vat 19
    invoice seller --payment-days 30 --payment-terms transfer
    invoice buyer --name Sklep --street Prosta --city Łódź --country PL --project shop
    invoice vat 23 --project shop
    budget set --monthly 100000 --warn 50,80 --refuse 90 --stop 100
    credit add 100 --note transfer --project acme
    credit add 10 --granted --project acme
    credit remove 5 --project acme
    credit prepaid on --project acme
    webhook allow 127.0.0.1/32
    webhook create alerts http://127.0.0.1:9/alerts
    webhook create everything http://127.0.0.1:9/all --all-projects
    webhook test alerts";

const ROUTING: &str = "
    network create vpc --cidr 10.3.0.0/16 --without-subnet
    subnet create public 10.3.1.0/24 --network vpc --public-addresses
    subnet create private 10.3.2.0/24 --network vpc
    security-group create inner --network vpc --description tunnels
    security-group add-rule inner --protocol 47 --from 10.3.0.0/16 --description gre
    security-group add-rule inner --protocol icmp --icmp-type 3 --icmp-code 4 --from 0.0.0.0/0
    gateway create";

/// `idle` and `tiny` get no volume: its file is too large for a fixture, and they must start.
const VOLUMES: &str = "
    volume create data --size 16MiB --label tier=gold
    volume attach data web
    volume resize data --size 32MiB
    volume set data --iops 500 --throughput 50
    volume create files --size 16MiB
    volume attach files box --path /files
    volume detach files
    volume create system --image stand-in
    volume create former --size 16MiB
    volume delete former --yes
    snapshot create layer --from idle --project shop";

/// A schedule starts with a backup. The interval is the longest.
const BACKUPS: &str = "
    backup create --volume data --name first
    backup create idle --name root --project shop
    backup restore first restored
    backup schedule --volume data --every 366d --keep 2";

/// The group ends up empty: it would replace members whenever a fixture's host is silent.
const GROUPS_AND_EDITS: &str = "
    scaling-group create workers stand-in --type t3.nano --max 3 --warmup 1s --label role=worker
    scaling-group members workers
    scale workers 0
    scaling-group update workers --max 5 --cooldown 90s
    update twin --protect
    rename twin copy
    ssh-key generate second --project shop
    ssh-key attach second idle --project shop
    label instance tiny team=lab
    label instance tiny team=shop env=test
    label image stand-in os=none
    label network lab env=test
    label security-group front env=test
    label address www env=test
    label backup first keep=yes
    label scaling-group workers env=test
    label project shop tier=gold";

const QUERIES_OF_0_2_0: &str = "
    volume show data
    backup show first
    operation list
    scaling-group show workers
    invoice show
    invoice list --drafts
    bill report --by label:team
    bill feed
    price apply book.toml --dry-run";

/// No mail server is set, so nothing is sent.
const PEOPLE: &str = "
    site set --name Hosting --support help@example.org
    invite dana@example.org --project shop --role member --print
    invite erin@example.org --new-project studio --print
    project create paused
    customer suspend paused --reason unpaid
    invoice charge 2.50 setup --project acme
    invoice next-number 500
    principal create deployer --service
    principal role deployer member --project shop
    node ceiling node-1 --vcpus 64";

const UPLINK: &str = "
    uplink add-ports 192.0.2.14 20000-20099
    uplink set-mtu 1480
    expose web 80
    prefix-list create offices 192.0.2.0/24
    prefix-list update offices --add 198.51.100.0/24
    address allocate outbound
    nat-gateway create exit --address outbound --subnet public --network vpc
    aws prepare --image stand-in";

/// The guests are left out of the fixtures, but their records in the agent are not.
const HARDWARE_AND_SLEEP: &str = "
    launch stand-in --name legacy --type t3.nano --disk-bus sata --network-card e1000e --clock local --tpm on --wait running
    stop legacy --force --wait
    update legacy --metadata-tokens optional --metadata-hops 2
    launch micro-container --name napping --sleep-after 1h --wake-ports 22
    sleep napping
    wake napping
    sleep napping --until-woken";

/// Only the EC2 endpoint creates these.
const THROUGH_EC2: &str = "
    DescribeImages Filter.1.Name=name Filter.1.Value.1=stand-in* -> image=imageId
    CreateLaunchTemplate LaunchTemplateName=web LaunchTemplateData.ImageId=$image
    DescribeNetworkAcls -> acl=networkAclId
    CreateNetworkAclEntry NetworkAclId=$acl RuleNumber=90 Protocol=-1 RuleAction=allow Egress=false CidrBlock=0.0.0.0/0";

const QUERIES_OF_0_3_0: &str = "
    launch-template show web
    customer list
    credit list
    mail list
    image catalog
    uplink suggest
    cluster differences
    show napping
    show legacy";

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

pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

/// Writes the file `user-data` and the image `stand-in`.
pub fn write_inputs(cluster: &Cluster) -> Result<()> {
    let home = cluster.home();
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

/// Writes `book.toml`: the output of `price show` with a cap, an allowance, a tier and a discount.
pub fn write_price_book(cluster: &Cluster, current: &str) -> Result<()> {
    let mut book: toml::Table = current.parse()?;
    let changes: toml::Table = r#"
        "n1.large" = { price = "0.08", monthly_cap = "45" }
        internet-out = { price = "0.02", free = 100, tiers = [{ from = 1000, price = "0.01" }] }
    "#
    .parse()?;
    let prices = book.get_mut("prices").and_then(toml::Value::as_table_mut);
    prices.context("no prices")?.extend(changes);
    book.extend("[discounts]\nshop = \"10%\"".parse::<toml::Table>()?);
    let path = cluster.home().join("book.toml");
    Ok(fs::write(path, book.to_string())?)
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
        if cluster.programs.has_volumes()? {
            scenario.add_resources_of_0_2_0()?;
        }
        if cluster.programs.has_sleep()? {
            scenario.add_resources_of_0_3_0()?;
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
        write_inputs(cluster)
    }

    fn add_resources_of_0_2_0(&mut self) -> Result<()> {
        let cluster = self.cluster;
        self.steps(BILLING)?;
        write_price_book(cluster, &cluster.ctl("price show")?)?;
        self.step("price apply book.toml")?;
        self.steps(ROUTING)?;
        self.route_public_subnet()?;
        self.steps(VOLUMES)?;
        // The last disk is the volume.
        let write = "echo release fixture > $(ls /dev/vd? | tail -n 1) && sync";
        cluster.ssh("web", write)?;
        self.steps(BACKUPS)?;
        eventually("the scheduled backup", PATIENCE, || {
            let listed = cluster.json("backup list --volume data")?;
            ensure!(listed["backups"][1]["scheduled"] == true, "{listed}");
            Ok(())
        })?;
        self.steps(GROUPS_AND_EDITS)?;
        self.steps(QUERIES_OF_0_2_0)?;
        let export = cluster.ctl("bill export")?;
        let header = export.lines().next().unwrap_or_default();
        self.facts.insert(format!("csv bill export: {header}"));
        Ok(())
    }

    fn add_resources_of_0_3_0(&mut self) -> Result<()> {
        self.steps(PEOPLE)?;
        self.accept_invitation()?;
        let create = "access-key create --principal deployer --role member --project shop";
        let created = self.step(create)?;
        let key = created["access_key"]["id"].as_str().context("a key")?;
        self.step(&format!("access-key rotate {key}"))?;
        self.steps(UPLINK)?;
        self.steps(HARDWARE_AND_SLEEP)?;
        ec2::Client::new(self.cluster)?.play(THROUGH_EC2)?;
        self.steps(QUERIES_OF_0_3_0)
    }

    /// Gives the cluster a person with a password.
    fn accept_invitation(&mut self) -> Result<()> {
        let invited = self.step(&format!("invite {} --role member --print", person::EMAIL))?;
        person::set_password(self.cluster, &invited)
    }

    /// Gateways and route tables have no names.
    fn route_public_subnet(&mut self) -> Result<()> {
        let id = |created: Value| created["id"].as_str().map(String::from).context("an id");
        let gateway = id(self.step("gateway create")?)?;
        let table = id(self.step("route-table create --network vpc")?)?;
        self.steps(&format!(
            "gateway attach {gateway} vpc
            route-table set-route {table}
            route-table associate {table} public
            label gateway {gateway} env=test"
        ))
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
