//! Unmodified clients at the JSON API: PHP's cURL, a Connect client, and schemathesis.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Size, isolated, run};

use super::{IMAGE, Tenant, docs, shows};

fn with_tenant(test: impl FnOnce(&Cloud, &Tenant) -> Result<()> + Send) -> Result<()> {
    // Generated requests name URLs for imports and webhooks, which must lead nowhere.
    isolated(|_| {
        let cloud = Cloud::up_bare(Size {
            controllers: 1,
            nodes: 1,
        })?;
        let tenant = Tenant::new(&cloud)?;
        cloud.import(IMAGE)?;
        tenant.onboard(&cloud)?;
        test(&cloud, &tenant).inspect_err(|_| cloud.print_logs())
    })
}

/// Returns a program of `tests/api-tools --json`, with the guide's variables.
fn client(cloud: &Cloud, tenant: &Tenant, program: &str) -> Result<Command> {
    let cloudctl = nube_harness::bin("cloudctl")?;
    let tools = cloudctl
        .ancestors()
        .nth(2)
        .context("no target directory")?
        .join("api-tools/json");
    ensure!(
        tools.join("installed.txt").exists(),
        "run `tests/api-tools --json`"
    );
    let mut command = Command::new(tools.join("bin").join(program));
    command
        .current_dir(cloud.scratch())
        .env("URL", &tenant.url)
        .env("KEY", key(tenant)?);
    command.env("CURL_CA_BUNDLE", cloud.dir().join("pki/ca.pem"));
    Ok(command)
}

fn key(tenant: &Tenant) -> Result<String> {
    Ok(tenant.run("echo \"$KEY\"")?.trim().to_owned())
}

#[test]
#[ignore = "CI"]
fn the_guides_php_launches_lists_and_deletes() -> Result<()> {
    with_tenant(|_, tenant| {
        let guide = fs::read_to_string(docs().join("guides/api.md"))?;
        let (_, example) = guide.split_once("```php\n").context("no example")?;
        let blocks = Vec::from_iter(example.split("```"));
        fs::write(tenant.dir.join("home/example.php"), blocks[0])?;
        let output = tenant.run("php -d curl.cainfo=acme.toml example.php")?;
        ensure!(shows(&output, blocks[2]), "{output}");
        Ok(())
    })
}

#[test]
#[ignore = "suite site"]
fn a_connect_client_follows_a_watch() -> Result<()> {
    with_tenant(|cloud, tenant| {
        fs::write(cloud.scratch().join("descriptors"), nube_proto::DESCRIPTORS)?;
        for encoding in ["json", "binary"] {
            let mut python = client(cloud, tenant, "python")?;
            python.arg(nube_harness::workspace().join("tests/api/connect_client.py"));
            run(python.args(["descriptors", encoding]))?.ok()?;
        }
        Ok(())
    })
}

#[test]
#[ignore = "suite site"]
fn schemathesis_finds_no_server_error() -> Result<()> {
    with_tenant(|cloud, tenant| {
        let fuzz = |options: &[&str]| {
            let mut schemathesis = client(cloud, tenant, "schemathesis")?;
            schemathesis.args(["run", &format!("{}/openapi.json", tenant.url)]);
            let ca = cloud.dir().join("pki/ca.pem");
            schemathesis.arg("--tls-verify").arg(ca);
            let authorization = format!("Authorization: Bearer {}", key(tenant)?);
            schemathesis.args(["--header", &authorization]);
            // A generated project would end nearly every call at its authorization.
            schemathesis.args(["--header", "x-nube-project: acme"]);
            schemathesis.args(["--phases=fuzzing", "--max-examples=25"]);
            schemathesis.args(["--suppress-health-check=all", "--no-color"]);
            let finished = run(schemathesis.args(options))?;
            println!("{}", finished.out);
            finished.ok().map(drop)
        };
        // A stream is framed, so Schemathesis cannot compare it with its schema.
        let streams = "BackupCluster|CapturePackets|DownloadBackupFiles|DownloadCollection|\
                       DownloadImage|ReadSerialLog|Watch|WatchInstance";
        fuzz(&[
            "--checks=not_a_server_error",
            &format!("--include-operation-id-regex=^({streams})$"),
        ])?;
        // The other two would end the key that the calls need.
        fuzz(&[
            "--checks=not_a_server_error,response_schema_conformance",
            &format!("--exclude-operation-id-regex=^({streams}|CloseProject|RotateAccessKey)$"),
        ])?;
        // The key still works, so the calls have reached their handlers.
        tenant.run(r#"curl -fsS --oauth2-bearer "$KEY" --json '{}' "$URL/nube.v1.InstanceService/ListInstances""#).map(drop)
    })
}
