//! OpenTofu with the resources that the popular AWS modules use, from `tests/ec2/tofu`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Aws, Cloud, PATIENCE, eventually, run};
use serde_json::Value;

use super::{Host, nothing_is_left, output, with_cluster};

fn instances(cloud: &Cloud) -> Result<Vec<Value>> {
    cloud.json(&["list"])?["instances"]
        .as_array()
        .cloned()
        .context("no list")
}

/// Copies a configuration, and returns a function that runs OpenTofu on it.
fn initialize<'a>(
    cloud: &Cloud,
    aws: &'a Aws,
    name: &str,
) -> Result<impl Fn(&str) -> Result<String> + use<'a>> {
    let settings: BTreeMap<String, String> =
        serde_json::from_value(cloud.json(&["aws", "env", "--per-service"])?)?;
    let tofu = move |line: &str| {
        let mut command = aws.command("conda", "tofu")?;
        command.env_remove("AWS_ENDPOINT_URL").envs(&settings);
        command.env("TF_CLI_ARGS", "-no-color").env("TF_INPUT", "0");
        output(command.args(line.split(' ')))
    };
    aws.copy(&format!("tests/ec2/tofu/{name}"))?;
    std::os::unix::fs::symlink(Aws::tools("conda")?.join("mirror"), aws.home.join("mirror"))?;
    tofu("init -plugin-dir=mirror")?;
    Ok(tofu)
}

/// Applies a configuration, and then its variant, which must replace no instance. `check` gets the
/// instances of the variant.
fn applies(name: &str, check: impl FnOnce(&Cloud, &[Value]) -> Result<()> + Send) -> Result<()> {
    with_cluster(&[Host::Real; 3], |cloud, aws, _| {
        cloud.ctl(&["image", "publish", "micro"])?;
        cloud.ctl(&["aws", "prepare"])?;
        let tofu = initialize(cloud, aws, name)?;
        let mut known = Vec::<Value>::new();
        for changed in [false, true] {
            tofu(&format!("apply -auto-approve -var=changed={changed}"))?;
            tofu(&format!("plan -detailed-exitcode -var=changed={changed}"))
                .context("the second plan is not empty")?;
            let now = instances(cloud)?;
            assert!(
                known
                    .iter()
                    .all(|old| now.iter().any(|current| current["id"] == old["id"]))
            );
            known = now;
        }
        check(cloud, &known)?;
        tofu("destroy -auto-approve -var=changed=true")?;
        nothing_is_left(cloud)
    })
}

#[test]
#[ignore = "suite site"]
fn a_vpc_with_its_defaults_a_nat_gateway_and_prefix_lists() -> Result<()> {
    applies("network", |cloud, _| {
        let tables = cloud.json(&["route-table", "list"])?;
        assert!(
            tables["route_tables"]
                .as_array()
                .context("no list")?
                .iter()
                .any(|table| table["has_nat"] == true)
        );
        Ok(())
    })
}

#[test]
#[ignore = "suite site"]
fn instances_with_every_option() -> Result<()> {
    applies("instance", |_, all| {
        let full = all
            .iter()
            .find(|instance| instance["labels"]["Name"] == "full")
            .context("it is missing")?;
        assert_eq!(
            (&full["instance_type"], &full["disk_mib"]),
            (&"n1.small".into(), &"2048".into())
        );
        Ok(())
    })
}

#[test]
#[ignore = "suite site"]
fn a_group_from_a_launch_template_scales_over_three_zones() -> Result<()> {
    applies("group", |cloud, all| {
        let distinct = |path| {
            BTreeSet::from_iter(
                all.iter()
                    .filter_map(|instance| instance.pointer(path)?.as_str()),
            )
            .len()
        };
        assert_eq!(
            [
                "/id",
                "/zone",
                "/subnet_id",
                "/labels/aws:ec2launchtemplate:version",
                "/labels/owner"
            ]
            .map(distinct),
            [3, 3, 3, 2, 0]
        );
        // The size and the tag change in separate calls, so a new member may have either value.
        let teams = all
            .iter()
            .map(|instance| text(&instance["labels"], "team"))
            .collect::<Result<Vec<_>>>()?;
        assert!(teams.iter().any(|team| team == "web"), "{teams:?}");
        let groups = cloud.json(&["scaling-group", "list"])?;
        assert_eq!(
            groups["scaling_groups"][0]["template"]["labels"]["team"],
            "shop"
        );
        // The destruction must wait for a subnet that is in use, as for a member that ends slowly.
        let network = text(&all[0], "network_id")?;
        let subnet = text(&all[0], "subnet_id")?;
        let line = format!(
            "launch micro --network {network} --subnet {subnet} --expires 1m --wait running"
        );
        cloud.ctl(&Vec::from_iter(line.split(' '))).map(drop)
    })
}

#[test]
#[ignore = "suite site"]
fn the_resources_of_tutorials_serve_their_pages() -> Result<()> {
    with_cluster(&[Host::Real; 2], |cloud, aws, internet| {
        cloud.ctl(&["image", "publish", "micro"])?;
        cloud.ctl(&["aws", "prepare", "--subnet-per-zone"])?;
        cloud.ctl(&["aws", "alias", "image", "ami-0123456789abcdef0", "micro"])?;
        let tofu = initialize(cloud, aws, "tutorial")?;
        for changed in [false, true] {
            tofu(&format!("apply -auto-approve -var=changed={changed}"))?;
            let pages: BTreeMap<String, String> =
                serde_json::from_str(&tofu("output -json pages")?)?;
            for (url, page) in pages {
                eventually(&format!("{url} serves {page}"), PATIENCE, || {
                    let served = internet.run(|| {
                        run(Command::new("curl").args(["-sS", "--max-time", "3", &url]))?.ok()
                    })?;
                    ensure!(served.trim() == page, "{served}");
                    Ok(())
                })?;
            }
            tofu(&format!("plan -detailed-exitcode -var=changed={changed}"))
                .context("the second plan is not empty")?;
        }
        let description = tofu("output -raw amazon_linux")?;
        ensure!(
            description.contains("alias of this cloud's image micro"),
            "{description}"
        );
        tofu("destroy -auto-approve -var=changed=true")?;
        nothing_is_left(cloud)
    })
}
