//! Labels: every kind of resource, list filters, EC2's sizes and concurrent edits.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::Cloud;
use nube_proto::v1;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::launch_template_service_client::LaunchTemplateServiceClient;

use super::{column, ctl, json, number, refused, words};

/// Kind, name, list command and the list's field. Snapshots are in `api_table`.
const KINDS: [(&str, &str, &str, &str); 13] = [
    ("instance", "web", "list", "instances"),
    ("image", "micro", "image list", "images"),
    ("ssh-key", "me", "ssh-key list", "ssh_keys"),
    ("network", "default", "network list", "networks"),
    ("subnet", "default", "subnet list", "subnets"),
    (
        "security-group",
        "default",
        "security-group list",
        "security_groups",
    ),
    ("address", "front", "address list", "addresses"),
    (
        "load-balancer",
        "entry",
        "load-balancer list",
        "load_balancers",
    ),
    (
        "scaling-group",
        "pool",
        "scaling-group list",
        "scaling_groups",
    ),
    ("project", "default", "project list", "projects"),
    ("volume", "data", "volume list", "volumes"),
    ("prefix-list", "near", "prefix-list list", "prefix_lists"),
    (
        "launch-template",
        "base",
        "launch-template list",
        "launch_templates",
    ),
];

/// `cloudctl` has no command for it.
async fn create_launch_template(cloud: &Cloud) -> Result<()> {
    let channel = Api::operator(cloud)?.connect(0).await?;
    let request = v1::CreateLaunchTemplateRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        name: "base".to_owned(),
        version: Some(Default::default()),
        ..Default::default()
    };
    let mut client = LaunchTemplateServiceClient::new(channel);
    client.create_launch_template(request).await?;
    Ok(())
}

pub fn of_each_kind(cloud: &Cloud) -> Result<()> {
    ctl(cloud, "address pool add 198.51.100.0/28")?;
    ctl(cloud, "address allocate front")?;
    ctl(
        cloud,
        "load-balancer create entry --listener tcp:80 --target-label app=none",
    )?;
    ctl(cloud, "scaling-group create pool micro --size 0")?;
    ctl(cloud, "volume create data --size 1GiB")?;
    ctl(cloud, "prefix-list create near 192.0.2.0/24")?;
    tokio::runtime::Runtime::new()?.block_on(create_launch_template(cloud))?;
    for (kind, name, list, field) in KINDS {
        let label = format!("Cost center=R&D {kind}");
        let filter = [&words(list)[..], &["--label", label.as_str()]].concat();
        cloud.ctl(&["label", kind, name, &label])?;
        let found = cloud.json(&filter)?;
        assert_eq!(column(&found[field], "name"), [name], "{kind}");
        let expected = serde_json::json!({"Cost center": format!("R&D {kind}")});
        assert_eq!(found[field][0]["labels"], expected);
        cloud.ctl(&["label", kind, name, "Cost center-"])?;
        let found = cloud.json(&filter)?;
        ensure!(column(&found[field], "name").is_empty(), "{found}");
    }
    let many: Vec<_> = (0..51).map(|n| format!("k{n}=v")).collect();
    for (edit, rule) in [
        (many.join(" "), "more than 50"),
        (format!("{}=v", "k".repeat(129)), "1 to 128 characters"),
        (format!("k={}", "v".repeat(257)), "256 characters"),
    ] {
        let error = refused(cloud, &format!("label instance web {edit}"), 1)?;
        ensure!(error.contains(rule), "{error}");
    }
    Ok(())
}

pub fn concurrent_edits(cloud: &Cloud) -> Result<()> {
    let stale = number(&json(cloud, "label instance web")?["revision"])?;
    std::thread::scope(|scope| {
        let edits = ["label instance web a=1", "label instance web b=2"];
        let edits = edits.map(|line| scope.spawn(move || ctl(cloud, line)));
        edits
            .into_iter()
            .try_for_each(|edit| edit.join().expect("no panic").map(drop))
    })?;
    for line in ["label instance web a=3", "update web --name late"] {
        refused(cloud, &format!("{line} --if-revision {stale}"), 5)?;
    }
    let labels = json(cloud, "show web")?["labels"].take();
    assert_eq!(labels, serde_json::json!({"a": "1", "b": "2"}));
    // No host reports on a key, so only labels change its revision.
    let current = number(&json(cloud, "label ssh-key me")?["revision"])?;
    let edit = format!("label ssh-key me a=1 --if-revision {current}");
    assert_eq!(json(cloud, &edit)?["labels"]["a"], "1");
    refused(cloud, &edit, 5).map(drop)
}

/// 140 instances with 32,000 bytes of labels each exceed the 4 MiB that the client accepts.
pub fn large_instances_are_paged(cloud: &Cloud) -> Result<()> {
    ctl(cloud, "project quota default --instances 200 --vcpus 200")?;
    let label = |n: u32| (format!("{n:k>128}"), "é".repeat(256));
    let labels: BTreeMap<String, String> = (0..50).map(label).collect();
    ctl(cloud, "ssh-key generate large")?;
    let api = Api::operator(cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = InstanceServiceClient::new(api.connect(0).await?);
        let mut launched = BTreeSet::new();
        for name in ["left", "right"] {
            let request = v1::LaunchInstancesRequest {
                request_id: uuid::Uuid::new_v4().to_string(),
                name: name.to_owned(),
                image: "micro".to_owned(),
                count: 70,
                ssh_keys: vec!["large".to_owned()],
                labels: labels.clone(),
                ..v1::LaunchInstancesRequest::default()
            };
            let made = client.launch_instances(request).await?.into_inner();
            launched.extend(made.instances.into_iter().map(|instance| instance.id));
        }
        let mut request = v1::ListInstancesRequest {
            page_size: 1_000,
            labels: [label(7)].into(),
            ..v1::ListInstancesRequest::default()
        };
        let mut listed = Vec::new();
        loop {
            let page = client.list_instances(request.clone()).await?.into_inner();
            ensure!(
                page.instances
                    .iter()
                    .all(|instance| instance.labels == labels)
            );
            listed.extend(page.instances.into_iter().map(|instance| instance.id));
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() || listed.len() > launched.len() {
                break;
            }
        }
        assert_eq!(launched.len(), 140);
        assert_eq!(listed, Vec::from_iter(launched));
        anyhow::Ok(())
    })?;
    one_revision_of_all_is_watched(cloud)
}

fn one_revision_of_all_is_watched(cloud: &Cloud) -> Result<()> {
    let before = number(&json(cloud, "cluster status")?["applied_index"])?.to_string();
    ctl(cloud, "ssh-key revoke large --wait-timeout 0")?;
    let mut watch = cloud.command(&["watch", "instance", "--after", &before, "-o", "json"])?;
    let mut watch = watch.stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(watch.stdout.take().context("a pipe")?).lines();
    let (send, receive) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        // A line has all changes of one revision.
        let keyless = |line: String| line.matches(r#""ssh_key_ids":[]"#).count();
        let mut counts = lines.map_while(Result::ok).map(keyless);
        send.send(counts.find(|count| *count > 1))
    });
    let seen = receive.recv_timeout(super::LIMIT);
    watch.kill()?;
    watch.wait()?;
    assert_eq!(seen, Ok(Some(141)), "the large instances and `web`");
    Ok(())
}
