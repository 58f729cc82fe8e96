//! The CA and the cluster secret are replaced: as a routine that nobody notices, and after the
//! theft of a controller's disk.

mod leak;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Cloudctl, Size, bin, clean_command, run, run_then_set, shell};
use nube_proto::v1::AccessRole;
use tokio::runtime::Runtime;

use crate::changes::{await_version, column, ctl, json, refused_for, text};
use crate::identity::people::{PASSWORD, Site};

const EMAIL: &str = "ann@example.org";

fn cloud() -> Result<Cloud> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up(Size {
        controllers: 3,
        nodes: 2,
    })?;
    await_version(&cloud, 4)?;
    Ok(cloud)
}

/// A `cloudctl` on another machine, with its own copies of the CA and the credentials.
struct Machine {
    config: String,
}

impl Machine {
    fn with(cloud: &Cloud, name: &str, credentials: &str) -> Result<Self> {
        let dir = cloud.scratch().join(name);
        shell(&format!(
            "cp -R {} {}",
            cloud.dir().join("pki").display(),
            dir.display()
        ))?;
        let endpoints =
            Vec::from_iter((0..3).map(|n| format!("127.0.0.1:{}", cloud.base_port() + n)));
        let config = dir.join("client.toml");
        let settings = format!("endpoints = {endpoints:?}\nca = 'ca.pem'\n{credentials}\n");
        fs::write(&config, settings)?;
        fs::set_permissions(&config, fs::Permissions::from_mode(0o600))?;
        Ok(Self {
            config: config.display().to_string(),
        })
    }

    fn operator(cloud: &Cloud, name: &str) -> Result<Self> {
        Self::with(cloud, name, "cert = 'operator.pem'\nkey = 'operator.key'")
    }

    fn tenant(cloud: &Cloud, name: &str) -> Result<Self> {
        ctl(cloud, &format!("principal create {name} --service"))?;
        ctl(cloud, &format!("principal role {name} member"))?;
        let key = json(
            cloud,
            &format!("access-key create --principal {name} --role member"),
        )?;
        Self::with(cloud, name, &format!("token = '{}'", text(&key["token"])?))
    }

    fn ca(&self) -> Result<String> {
        Ok(fs::read_to_string(
            Path::new(&self.config).with_file_name("ca.pem"),
        )?)
    }

    fn is_refused(&self, cause: &str) -> Result<()> {
        let error = self.ctl(&["list"]).err().context("it is served")?;
        ensure!(format!("{error:#}").contains(cause), "{error:#}");
        Ok(())
    }
}

impl Cloudctl for Machine {
    fn ctl(&self, args: &[&str]) -> Result<String> {
        run(clean_command(bin("cloudctl")?)
            .args(["--config", &self.config])
            .args(args))?
        .ok()
    }
}

/// Returns whether OpenSSL, which knows nothing of rotations, accepts the server of this name.
fn openssl_accepts(cloud: &Cloud, ca_pem: &str, name: &str) -> Result<bool> {
    let file = cloud.scratch().join("openssl-ca.pem");
    fs::write(&file, ca_pem)?;
    let report = shell(&format!(
        "openssl s_client -connect 127.0.0.1:{} -servername {name} -verify_hostname {name} -CAfile {} </dev/null 2>&1 || true",
        cloud.base_port(),
        file.display()
    ))?;
    ensure!(report.contains("Verify return code"), "{report}");
    Ok(report.contains("Verify return code: 0 (ok)"))
}

fn boot_id(cloud: &Cloud, guest: &str) -> Result<String> {
    cloud.ssh(guest, &["cat /proc/sys/kernel/random/boot_id"])
}

/// Runs `work` while two clients keep calling, and fails if one of their calls does.
fn under_load(cloud: &Cloud, tenant: &Machine, work: impl FnOnce() -> Result<()>) -> Result<()> {
    let is_over = AtomicBool::new(false);
    let repeat = |call: &dyn Fn(u32) -> Result<String>| {
        let numbers = (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
        numbers
            .map(call)
            .try_fold(0, |calls, answer| answer.map(|_| calls + 1))
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            repeat(&|number| tenant.ctl(&["label", "instance", "web", &format!("call={number}")]))
        });
        let user = scope.spawn(|| repeat(&|_| cloud.ssh("web", &["true"])));
        let outcome = run_then_set(&is_over, work);
        for client in [writer, user] {
            let calls = client
                .join()
                .expect("no panic")
                .context("a call under load")?;
            ensure!(outcome.is_err() || calls > 1, "there was no load");
        }
        outcome
    })
}

#[test]
#[ignore = "suite cluster"]
fn routine_rotations_fail_no_call_and_restart_no_guest() -> Result<()> {
    let cloud = &cloud()?;
    let user_data = cloud.script("user-data", "echo planted")?;
    ctl(
        cloud,
        &format!("launch micro --name web --node node-1 --user-data {user_data}"),
    )?;
    ctl(
        cloud,
        "launch micro --name sleeper --node node-1 --wait ssh",
    )?;
    let booted = [boot_id(cloud, "web")?, boot_id(cloud, "sleeper")?];
    ctl(cloud, "snapshot create warm --from sleeper --memory")?;
    cloud.until("it sleeps", || ctl(cloud, "sleep sleeper"))?;
    let [busy, absent] = [
        Machine::tenant(cloud, "busy")?,
        Machine::tenant(cloud, "absent")?,
    ];
    let [laptop, drawer] = [
        Machine::operator(cloud, "laptop")?,
        Machine::operator(cloud, "drawer")?,
    ];
    let aws_secret = || anyhow::Ok(busy.json(&["aws", "env"])?["AWS_SECRET_ACCESS_KEY"].clone());
    let aws_secret_before = aws_secret()?;
    let runtime = Runtime::new()?;
    let site = runtime.block_on(Site::of(cloud))?;
    let login = runtime.block_on(site.join(EMAIL, "default", AccessRole::Member))?;
    let person = runtime.block_on(site.id_of(&login))?;
    let recovery_codes = runtime.block_on(site.enroll(&login))?;
    let old_ca = absent.ca()?;
    let secret = cloud.scratch().join("second.secret");
    let rotate_secret = format!("cluster rotate-secret {}", secret.display());

    // A controller that is off stops either rotation before anything changes.
    cloud.process("controller-3")?.kill()?;
    refused_for(cloud, "cluster rotate-ca", 1, "controller 3")?;
    refused_for(cloud, &rotate_secret, 1, "controller 3")?;
    cloud.start()?;
    cloud.process("node-2")?.kill()?;

    under_load(cloud, &busy, || {
        let begun = json(cloud, "cluster rotate-ca")?;
        assert_eq!(column(&begun["dependents"], "name"), ["node-2"]);
        refused_for(cloud, "cluster rotate-ca --finish", 1, "node-2")?;
        for name in ["localhost", "controller.nube.internal"] {
            assert!(openssl_accepts(cloud, &old_ca, name)?, "{name}");
        }
        laptop.ctl(&["list"])?;
        for _repeated in 0..2 {
            assert_eq!(json(cloud, &rotate_secret)?["generation"], 2);
        }
        Ok(())
    })?;
    cloud
        .process(&format!("controller-{}", cloud.leader()?))?
        .kill()?;
    cloud.start()?;
    under_load(cloud, &busy, || {
        cloud.until("the host that was off has followed", || {
            ctl(cloud, "cluster rotate-ca --finish")
        })?;
        cloud.until("other programs get the new CA's certificate", || {
            ensure!(!openssl_accepts(cloud, &old_ca, "localhost")?);
            laptop.ctl(&["list"])
        })?;
        assert_eq!(
            json(cloud, "cluster rotate-ca")?["dependents"],
            serde_json::json!([])
        );
        ctl(cloud, "cluster rotate-ca --finish").map(drop)
    })?;

    // Only the certificate that missed a whole rotation has ended.
    drawer.is_refused("certify-operator")?;
    absent.ctl(&["list"])?;
    let new_ca = ctl(cloud, "cluster ca --pem")?;
    cloud.until("the tenant has only the newest CA", || {
        absent.ctl(&["list"])?;
        ensure!(absent.ca()? == new_ca && new_ca != old_ca);
        Ok(())
    })?;
    assert!(openssl_accepts(cloud, &new_ca, "localhost")?);
    assert_eq!(aws_secret()?, aws_secret_before);
    let site = runtime.block_on(Site::of(cloud))?;
    assert_eq!(runtime.block_on(site.id_of(&login))?, person);
    let again = runtime.block_on(site.log_in(EMAIL, PASSWORD, &recovery_codes[0]))?;
    assert_eq!(runtime.block_on(site.id_of(&again))?, person);

    // Every process starts from its new files, and old and new guests have their own keys.
    for member in cloud.members() {
        cloud.process(&member)?.kill()?;
    }
    cloud.start()?;
    assert_eq!([boot_id(cloud, "web")?, boot_id(cloud, "sleeper")?], booted);
    ctl(cloud, "snapshot restore warm")?;
    assert_eq!(boot_id(cloud, "sleeper")?, booted[1]);
    ctl(cloud, "move web --to node-2")?;
    ctl(cloud, "clone web copy")?;
    boot_id(cloud, "copy")?;
    ctl(cloud, "stop web --wait")?;
    ctl(cloud, "start web")?;
    let served = cloud.ssh("web", &["cat /run/nube/seed/user-data"])?;
    assert!(served.contains("planted"), "{served}");
    cloud.state_hash()?;
    cloud.verify_bill()?;

    // A host that is cut off is not taken for a lost one.
    cloud.process("node-2")?.kill()?;
    ctl(cloud, "cluster rotate-ca")?;
    ctl(cloud, "cluster rotate-ca --finish --force")?;
    cloud.until("the status names the cause", || {
        let status = cloud.try_ctl(&["status"])?.out;
        ensure!(status.contains("cut-off hosts"), "{status}");
        Ok(())
    })
}
