//! A shop's program manages a customer, with nothing but JSON.

use std::process::Command;

use anyhow::{Result, ensure};
use nube_e2e::web::Login;
use nube_e2e::{containers, ctl, refuses, warnings};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, run};
use serde_json::{Value, json};

struct Shop<'a> {
    cloud: &'a Cloud,
    token: String,
}

impl Shop<'_> {
    fn call(&self, project: &str, method: &str, body: Value) -> Result<Value> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail-with-body", "--noproxy", "*", "--cacert"]);
        curl.arg(self.cloud.dir().join("pki/ca.pem"));
        curl.args(["--oauth2-bearer", &self.token, "--json", &body.to_string()]);
        // A semicolon makes curl send an empty header.
        match project {
            "" => curl.args(["--header", "x-nube-project;"]),
            project => curl.args(["--header", &format!("x-nube-project: {project}")]),
        };
        curl.arg(format!(
            "https://{}/nube.v1.{method}",
            self.cloud.console_address(1)
        ));
        Ok(serde_json::from_str(&run(&mut curl)?.ok()?)?)
    }

    /// Runs a script in the VM `web`.
    fn run(&self, script: &str, timeout_seconds: u32) -> Result<Value> {
        let command = json!({ "arguments": ["sh", "-c", script] });
        let request = json!({
            "instance": "web", "command": command, "input": "aGk=", "timeout_seconds": timeout_seconds,
        });
        self.call("default", "InstanceService/RunCommand", request)
    }
}

fn request_id(number: u8) -> String {
    format!("{number:032x}")
}

#[test]
#[ignore = "suite site"]
fn a_program_runs_commands_limits_a_customer_and_closes_the_project() -> Result<()> {
    let cloud = &containers(1)?;
    let token = Login::create(cloud, "shop", "admin", &["--cluster"])?.token;
    let shop = Shop { cloud, token };
    // The host is still fetching the image.
    ctl(cloud, "launch micro-container --name early --wait none")?;
    let early = json!({ "instance": "early" });
    let log = shop.call("default", "InstanceService/GetSerialLog", early)?;
    ensure!(log["data"].is_string(), "{log}");
    ctl(cloud, "delete early")?;

    ctl(cloud, "launch micro-container --name web")?;
    let result = shop.run("cat; echo -n no >&2; exit 3", 0)?;
    let expected = json!({
        "exit": { "code": 3, "reason": "" }, "output": "aGk=", "errors": "bm8=", "truncated": false,
    });
    ensure!(result == expected, "{result}");
    ensure!(shop.run("head -c 2000000 /dev/zero", 0)?["truncated"] == true);
    ensure!(shop.run("sleep 600", 1)?["exit"].is_null());
    let log = shop.call(
        "default",
        "InstanceService/GetSerialLog",
        json!({ "instance": "web" }),
    )?;
    ensure!(!text(&log, "data")?.is_empty());

    ctl(cloud, "project create acme")?;
    let change = json!({
        "request_id": request_id(1), "project": "acme", "quota": { "instances": 2 },
        "fields": ["instances", "names"],
    });
    let quota = shop.call("acme", "ProjectService/SetProjectQuota", change)?["quota"].take();
    ensure!(
        quota["instances"] == "2" && quota["names"] == "0" && quota["vcpus"] == "100",
        "{quota}"
    );

    // A project without addresses launches in a subnet that offers them.
    ctl(cloud, "project quota acme --addresses 0")?;
    ctl(cloud, "image publish micro-container")?;
    ctl(
        cloud,
        "--project acme subnet update default --public-addresses",
    )?;
    ctl(
        cloud,
        "--project acme launch micro-container --name app --wait running",
    )?;
    refuses(cloud, "--project acme address allocate", "0 of 0")?;
    refuses(cloud, "--project acme publish app 80", "0 of 0")?;
    ctl(cloud, "address pool add 198.51.100.0/28")?;
    ctl(cloud, "project quota acme --addresses 1 --instances 5")?;
    ctl(
        cloud,
        "--project acme scaling-group create pool micro-container --size 2 --no-wait",
    )?;
    cloud.until("the group names the quota", || {
        let group = ctl(cloud, "--project acme scaling-group show pool")?;
        ensure!(group.contains("quota of addresses"), "{group}");
        Ok(())
    })?;

    let close = json!({ "request_id": request_id(2), "name": "acme" });
    let operation = text(
        &shop.call("acme", "ProjectService/CloseProject", close.clone())?,
        "id",
    )?;
    cloud.until("the closure has succeeded", || {
        let shown = shop.call(
            "acme",
            "OperationService/GetOperation",
            json!({ "operation": operation }),
        )?;
        ensure!(shown["state"] == "OPERATION_STATE_SUCCEEDED", "{shown}");
        Ok(())
    })?;
    a_late_retry_spares_the_next_customer(&shop, close)
}

fn a_late_retry_spares_the_next_customer(shop: &Shop<'_>, close: Value) -> Result<()> {
    ctl(shop.cloud, "project create acme")?;
    let retry = shop.call("acme", "ProjectService/CloseProject", close);
    let refusal = format!("{:#}", retry.expect_err("a refusal"));
    ensure!(
        refusal.contains("an earlier project of this name"),
        "{refusal}"
    );

    let suspend = json!({ "request_id": request_id(3), "suspended": true, "reason": "unpaid" });
    let unnamed = shop.call("", "BudgetService/SetSuspended", suspend.clone());
    let refusal = format!("{:#}", unnamed.expect_err("a refusal"));
    ensure!(refusal.contains("missing or empty"), "{refusal}");
    shop.call("acme", "BudgetService/SetSuspended", suspend)
        .map(drop)
}

#[test]
#[ignore = "suite network"]
fn a_login_that_would_not_protect_is_warned_of() -> Result<()> {
    let cloud = &containers(1)?;
    ctl(cloud, "launch micro-container --name lab --wait running")?;
    ctl(cloud, "publish lab 8888")?;
    ensure!(cloud.json(&["publish", "lab", "--login"])?["port"] == 8888);
    let bypass = warnings(cloud, "publish lab 8888 --name share")?;
    ensure!(
        bypass.contains("requires a login for the same port") && !bypass.contains("add-rule"),
        "{bypass}"
    );

    ctl(cloud, "principal create bob")?;
    let waits = "go on until it does";
    let grant = warnings(cloud, "principal role bob member --project default")?;
    ensure!(!grant.contains(waits), "{grant}");
    cloud.process("node-1")?.kill()?;
    cloud.until("the name has a problem", || {
        ensure!(ctl(cloud, "publish -o json")?.contains("does not answer"));
        Ok(())
    })?;
    let revocation = warnings(cloud, "principal role bob viewer --project default")?;
    ensure!(revocation.contains(waits), "{revocation}");
    Ok(())
}
