//! A tenant from `project onboard` to the deletion of its access key.

use std::fs;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_cluster_tests::api::Api;
use nube_cluster_tests::raw;
use nube_harness::{Cloud, eventually, run};
use prost_reflect::DynamicMessage;
use prost_reflect::prost::Message;
use serde_json::Value;
use tonic::Code;

use super::{LIMIT, column, ctl, json, number, refused, text, words};

/// Calls that name a resource of the project `default`.
const FOREIGN: &str = r#"
LabelService/GetLabels {"kind": "instance", "resource": "$web"}
LabelService/SetLabels {"kind": "instance", "resource": "$web", "labels": {"a": "theirs"}}
InstanceService/UpdateInstance {"instance": "$web", "name": "theirs"}
InstanceService/UpdateInstance {"instance": "shop", "add_ssh_keys": ["$key"]}
InstanceService/RebuildInstance {"instance": "$web"}
VmService/GetScreenshot {"instance": "$web"}
VmService/GetPassword {"instance": "$web"}
VmService/EjectCd {"instance": "$web"}
MetricsService/GetInstanceMetrics {"instance": "$web"}
SshKeyService/RevokeSshKey {"ssh_key": "$key"}
SshKeyService/RevokeSshKey {"ssh_key": "$fingerprint"}
"#;

pub struct Tenant {
    program: PathBuf,
    home: PathBuf,
    token: String,
    access_key: String,
    /// The only controller in its credentials file.
    controller: u16,
}

/// Creates the project `acme`, logs in as its user and launches the instance `shop`.
pub fn onboard(cloud: &Cloud) -> Result<Tenant> {
    // A follower, so that killing it costs no election.
    let controller: u16 = if cloud.leader()? == 1 { 2 } else { 1 };
    let endpoint = format!("127.0.0.1:{}", cloud.base_port() + controller - 1);
    let onboard = |name: &str| {
        let file = cloud.scratch().join(format!("{name}.toml"));
        let mut command = cloud.command(&["project", "onboard", name, "--user", "alice"])?;
        command.args(["--endpoint", endpoint.as_str(), "-o", "json", "--out"]);
        anyhow::Ok((run(command.arg(&file))?, file))
    };
    let (made, file) = onboard("acme")?;
    let printed = made.ok()?;
    let (taken, absent) = onboard("second")?;
    ensure!(taken.refused(5)?.contains("alice") && !absent.exists());
    refused(cloud, "project show second", 3)?;

    assert_eq!(fs::metadata(&file)?.permissions().mode() & 0o777, 0o600);
    let credentials: toml::Table = fs::read_to_string(&file)?.parse()?;
    let token = credentials["token"].as_str().context("a token")?;
    ensure!(!printed.contains(token), "the token was printed");
    let made: Value = serde_json::from_str(&printed)?;
    let tenant = Tenant {
        program: cloud.command(&[])?.get_program().into(),
        home: cloud.scratch().join("alice"),
        token: token.to_owned(),
        access_key: text(&made["access_key"]["id"])?.to_owned(),
        controller,
    };
    fs::create_dir(&tenant.home)?;
    run(tenant.command("login").arg(&file))?.ok()?;
    ensure!(tenant.home.join("xdg/nube/config.toml").exists());
    fs::remove_file(file)?;
    ctl(cloud, "image publish micro")?;
    tenant.json("ssh-key generate laptop")?;
    tenant.json("launch micro --name shop --label team=old --wait running")?;
    Ok(tenant)
}

/// Ends the process if the test fails first.
struct Forward(Child);

impl Drop for Forward {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("port-forward was not stopped: {error}");
        }
    }
}

impl Tenant {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.program);
        command
            .args(words(line))
            .env_clear()
            .env("HOME", &self.home);
        command.env("XDG_CONFIG_HOME", self.home.join("xdg"));
        nube_harness::hide_own_cluster(&mut command);
        command
    }

    fn json(&self, line: &str) -> Result<Value> {
        let printed = run(self.command(line).args(["-o", "json"]))?.ok()?;
        serde_json::from_str(&printed).with_context(|| format!("{line}: {printed}"))
    }

    pub fn sees_only_its_project(&self, cloud: &Cloud) -> Result<()> {
        let status = self.json("status")?;
        assert_eq!(
            status["instances_by_state"],
            serde_json::json!({"running": 1})
        );
        assert_eq!((status.get("cluster"), status.get("nodes")), (None, None));
        let checks = run(&mut self.command("doctor"))?.ok()?;
        ensure!(checks.contains("alice in project acme"), "{checks}");
        let top = self.json("top")?;
        assert_eq!(column(&top["instances"], "instance_name"), ["shop"]);

        let web = json(cloud, "show web")?;
        let key = json(cloud, "ssh-key show me")?;
        let calls = FOREIGN
            .replace("$web", text(&web["id"])?)
            .replace("$key", text(&key["id"])?)
            .replace("$fingerprint", text(&key["fingerprint"])?);
        let api = Api::outsider(cloud)?.with_token(&self.token);
        tokio::runtime::Runtime::new()?.block_on(none_is_found(&api, &calls))?;
        let after = json(cloud, "show web")?;
        for field in ["labels", "placement_epoch", "ssh_key_ids"] {
            assert_eq!(after[field], web[field], "{field}");
        }
        Ok(())
    }

    pub fn past_usage_keeps_its_label(&self) -> Result<()> {
        const REPORT: &str = "bill report --by label:team";
        let shop = self.json("show shop")?;
        let started_ms = number(&shop["state_changed_at_ms"])?;
        let before_ms = eventually("two seconds are billed", LIMIT, || {
            let now_ms = number(&self.json(REPORT)?["as_of_ms"])?;
            ensure!(now_ms >= started_ms + 2_000);
            Ok(now_ms)
        })?;
        self.json("label instance shop team=new")?;
        let (report, old, new) = eventually("both labels have usage", LIMIT, || {
            let report = self.json(REPORT)?;
            let old = amount(&report, "old")?;
            let new = amount(&report, "new")?;
            ensure!(old > 0 && new > 0, "{report}");
            Ok((report, old, new))
        })?;
        assert_eq!(old + new, number(&report["total_nanos"])?, "{report}");
        // Two more seconds allow for rounding at both ends.
        let seconds = (number(&report["as_of_ms"])? - before_ms) / 1_000 + 2;
        let most = number(&shop["price_nanos_per_hour"])? * seconds / 3_600;
        ensure!(new <= most, "more than {seconds} s are `new`: {report}");
        Ok(())
    }

    pub fn outlives_its_controller(&self, cloud: &Cloud) -> Result<()> {
        let name = format!("controller-{}", self.controller);
        cloud.process(&name)?.kill()?;
        let changed = self.json("label instance shop alive=yes")?;
        assert_eq!(changed["labels"]["alive"], "yes");
        Ok(())
    }

    pub fn forward_ends_with_its_key(&self, cloud: &Cloud) -> Result<()> {
        // The host may have lost its session with the killed controller.
        eventually("the host answers", LIMIT, || {
            let metrics = self.json("top shop")?;
            ensure!(metrics["current"].is_object(), "{metrics}");
            Ok(())
        })?;
        let mut command = self.command("port-forward shop :80");
        let mut forward = Forward(
            command
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        let mut output = BufReader::new(forward.0.stdout.take().context("a pipe")?);
        let mut line = String::new();
        output.read_line(&mut line)?;
        let local = line.strip_prefix("forwarding ");
        let local = local.and_then(|rest| rest.strip_suffix(" to shop:80\n"));
        let connection = TcpStream::connect(local.with_context(|| line.clone())?)?;
        connection.set_read_timeout(Some(LIMIT))?;
        let mut banner = String::new();
        BufReader::new(&connection).read_line(&mut banner)?;
        assert_eq!(banner, "SSH-2.0-nube_simulated_guest\r\n");

        cloud.ctl(&["access-key", "delete", &self.access_key])?;
        let status = eventually("the forward ends", Duration::from_secs(10), || {
            forward.0.try_wait()?.context("it still runs")
        })?;
        assert_eq!(status.code(), Some(7));
        Ok(())
    }
}

fn amount(report: &Value, key: &str) -> Result<i64> {
    let mut rows = report["rows"].as_array().into_iter().flatten();
    let row = rows.find(|row| row["key"] == key);
    row.map_or(Ok(0), |row| number(&row["amount_nanos"]))
}

/// Uses the API itself, because `cloudctl` looks some resources up first.
async fn none_is_found(api: &Api, calls: &str) -> Result<()> {
    let channel = api.connect(0).await?;
    let methods = raw::methods(&raw::api());
    for line in calls.trim().lines() {
        let (name, body) = line.split_once(' ').context("a method and a message")?;
        let path = format!("/nube.v1.{name}");
        let method = methods.iter().find(|method| raw::path(method) == path);
        let input = method.with_context(|| path.clone())?.input();
        let mut body: Value = serde_json::from_str(body)?;
        if input.get_field_by_name("request_id").is_some() {
            body["request_id"] = uuid::Uuid::new_v4().to_string().into();
        }
        let bytes = DynamicMessage::deserialize(input, body)?.encode_to_vec();
        let answer = raw::call_within(LIMIT, &channel, api, &path, bytes.into()).await;
        let code = answer.as_ref().err().map(tonic::Status::code);
        assert_eq!(code, Some(Code::NotFound), "{line}: {answer:?}");
    }
    Ok(())
}
