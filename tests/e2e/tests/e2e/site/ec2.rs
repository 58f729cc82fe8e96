//! Unmodified AWS clients at the EC2 endpoint. Their programs are in `tests/ec2`.

mod modules;
mod opentofu;

use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::{Aws, Cloud, Cloudctl, Internet, Size, isolated, run};
use serde_json::Value;

#[derive(Clone, Copy, PartialEq)]
enum Host {
    Real,
    Simulated,
}

/// Runs `test` in a network namespace from which no client can reach AWS.
fn with_cluster(
    hosts: &[Host],
    test: impl FnOnce(&Cloud, &Aws, &Internet) -> Result<()> + Send,
) -> Result<()> {
    isolated(|internet| {
        let cloud = Cloud::up_bare(Size {
            controllers: 1,
            nodes: u32::try_from(hosts.len())?,
        })?;
        for (number, _) in (1..)
            .zip(hosts)
            .filter(|(_, host)| **host == Host::Simulated)
        {
            cloud.simulate(&format!("node-{number}"))?;
        }
        cloud.import("micro")?;
        for (alias, name) in [("t3.micro", "n1.micro"), ("t3.small", "n1.small")] {
            // A new cluster refuses this until it has raised its version.
            cloud.until("an alias", || cloud.ctl(&["type", "alias", alias, name]))?;
        }
        test(&cloud, &Aws::new(&cloud)?, internet).inspect_err(|_| cloud.print_logs())?;
        cloud.verify_bill()
    })
}

/// Prints the client's whole output, and returns its standard output.
fn output(command: &mut Command) -> Result<String> {
    let finished = run(command)?;
    let args: Vec<_> = command.get_args().collect();
    println!("$ {args:?}\n{}{}", finished.out, finished.err);
    ensure!(finished.code == Some(0), "exit code {:?}", finished.code);
    Ok(finished.out.trim().to_owned())
}

/// Waits until the project has nothing but what it was created with.
fn nothing_is_left(cloud: &Cloud) -> Result<()> {
    let lists = [
        ("list", "instances", 0),
        ("volume list", "volumes", 0),
        ("address list", "addresses", 0),
        ("ssh-key list", "ssh_keys", 0),
        ("load-balancer list", "load_balancers", 0),
        ("launch-template list", "launch_templates", 0),
        ("network list", "networks", 1),
        ("security-group list", "security_groups", 1),
    ];
    for (line, key, count) in lists {
        cloud.until(line, || {
            let list = cloud.json(&Vec::from_iter(line.split(' ')))?;
            let found = list[key].as_array().with_context(|| list.to_string())?;
            ensure!(found.len() == count, "{list:#}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "tests/run"]
fn boto3_manages_every_resource_and_bad_input_has_no_effect() -> Result<()> {
    cases(None)
}

#[test]
#[ignore = "suite site"]
fn every_parameter_of_the_model_reads_back_or_is_unsupported() -> Result<()> {
    cases(Some("model"))
}

/// Without a module, all whose names start with `test`.
fn cases(module: Option<&str>) -> Result<()> {
    // Only the real host has disks to copy.
    with_cluster(&[Host::Real, Host::Simulated], |cloud, aws, _| {
        cloud.ctl(&["image", "publish", "micro"])?;
        let mut python = aws.command("boto3", "python")?;
        python.env("NUBE_TEST_CLOUDCTL", cloud.command(&[])?.get_program());
        python.env("NUBE_TEST_CLUSTER", cloud.dir());
        python.args(["-m", "unittest", "--verbose"]).args(module);
        python.envs(std::env::var("UPDATE_EXPECT").map(|setting| ("UPDATE_EXPECT", setting)));
        python.env(
            "NUBE_TEST_REPOSITORY",
            concat!(env!("CARGO_MANIFEST_DIR"), "/../.."),
        );
        if let Ok(cases) = std::env::var("NUBE_EC2_CASES") {
            python.args(["-k", &cases]);
        }
        output(&mut python).map(drop)
    })
}

#[test]
#[ignore = "suite site"]
fn the_aws_cli_launches_and_terminates() -> Result<()> {
    with_cluster(&[Host::Simulated], |cloud, aws, _| {
        let cli = |line: &str| {
            let mut command = aws.command("awscli", "aws")?;
            output(command.args(line.split_whitespace()).arg("--output=text"))
        };
        let account = cli("sts get-caller-identity --query Account")?;
        assert_eq!(account.len(), 12, "{account}");
        let image = "--filters Name=name,Values=micro --query Images[0].ImageId";
        let image = cli(&format!("ec2 describe-images {image}"))?;
        let key = cli("ec2 create-key-pair --key-name deploy --query KeyMaterial")?;
        assert!(key.contains("PRIVATE KEY"), "{key}");
        cli("ec2 create-security-group --group-name web --description Web")?;
        let rule = "--group-name web --protocol tcp --port 22 --cidr 0.0.0.0/0";
        cli(&format!("ec2 authorize-security-group-ingress {rule}"))?;
        let id = cli(&format!(
            "ec2 run-instances --image-id {image} --instance-type t3.micro --key-name deploy
             --security-groups web --query Instances[0].InstanceId
             --tag-specifications ResourceType=instance,Tags=[{{Key=Name,Value=web}}]"
        ))?;
        cli(&format!("ec2 wait instance-running --instance-ids {id}"))?;
        let found = cli("ec2 describe-instances --filters Name=tag:Name,Values=web
             --query Reservations[].Instances[].[InstanceId,InstanceType,KeyName]")?;
        assert_eq!(found, format!("{id}\tt3.micro\tdeploy"));
        for (action, state) in [("stop", "stopped"), ("terminate", "terminated")] {
            cli(&format!("ec2 {action}-instances --instance-ids {id}"))?;
            cli(&format!("ec2 wait instance-{state} --instance-ids {id}"))?;
        }
        cli("ec2 delete-security-group --group-name web")?;
        cli("ec2 delete-key-pair --key-name deploy")?;

        // The profile alone selects the endpoint and the key.
        let profile = cloud.ctl(&["aws", "profile", "nube"])?;
        let endpoint = &aws.settings["AWS_ENDPOINT_URL"];
        ensure!(profile.contains(endpoint), "the profile lacks {endpoint}");
        std::fs::create_dir_all(aws.home.join(".aws"))?;
        std::fs::write(aws.home.join(".aws/config"), profile)?;
        let mut command = aws.command("awscli", "aws")?;
        for name in aws
            .settings
            .keys()
            .filter(|name| !name.contains("METADATA"))
        {
            command.env_remove(name);
        }
        command.args(["--profile", "nube", "sts", "get-caller-identity"]);
        let identity: Value = serde_json::from_str(&output(&mut command)?)?;
        assert_eq!(identity["Account"], account);
        nothing_is_left(cloud)
    })
}

#[test]
#[ignore = "suite site"]
fn libcloud_manages_a_node_with_a_volume_and_an_address() -> Result<()> {
    with_cluster(&[Host::Simulated], |cloud, aws, _| {
        output(aws.command("libcloud", "python")?.arg("libcloud_job.py"))?;
        nothing_is_left(cloud)
    })
}

#[test]
#[ignore = "suite site"]
fn ansible_changes_nothing_in_its_second_run() -> Result<()> {
    with_cluster(&[Host::Simulated], |cloud, aws, _| {
        let playbook = |file: &str| {
            let mut command = aws.command("ansible", "ansible-playbook")?;
            output(command.args(["-v", "--diff", file]))
        };
        assert!(!playbook("create.yml")?.contains(" changed=0 "));
        let list = cloud.json(&["list"])?;
        assert_eq!(list["instances"][0]["labels"]["role"], "web", "{list:#}");
        assert!(playbook("create.yml")?.contains(" changed=0 "));
        playbook("delete.yml")?;
        nothing_is_left(cloud)
    })
}

#[test]
#[ignore = "suite site"]
fn packer_builds_an_image_over_ssh() -> Result<()> {
    with_cluster(&[Host::Real], |cloud, aws, _| {
        let mut packer = aws.command("packer", "packer")?;
        let endpoint = format!("-var=endpoint={}", aws.settings["AWS_ENDPOINT_URL"]);
        packer.env("AWS_POLL_DELAY_SECONDS", "1");
        packer.env("AWS_MAX_ATTEMPTS", "300");
        output(packer.args(["build", "-color=false", &endpoint, "image.pkr.hcl"]))?;
        nothing_is_left(cloud)?;

        let manifest = std::fs::read(aws.home.join("packer-manifest.json"))?;
        let manifest: Value = serde_json::from_slice(&manifest)?;
        let artifact = manifest["builds"][0]["artifact_id"].as_str();
        let digits = artifact.and_then(|artifact_id| artifact_id.strip_prefix("us-east-1:ami-"));
        let image = format!("img-{}", digits.with_context(|| manifest.to_string())?);
        cloud.ctl(&["ssh-key", "generate", "me"])?;
        cloud.ctl(&["launch", &image, "--name", "built"])?;
        assert_eq!(cloud.ssh("built", &["cat", "/srv/built"])?, "by Packer");
        Ok(())
    })
}
