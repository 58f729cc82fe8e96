//! After the rotations with `--leaked`, a removed controller's files open nothing.

use super::*;

/// Returns an operator's machine with a certificate that the stolen CA key has signed.
fn thief(cloud: &Cloud, stolen: &Path) -> Result<Machine> {
    let machine = Machine::operator(cloud, "thief")?;
    let config = stolen.join("controller.toml").display().to_string();
    let out = cloud.scratch().join("thief").display().to_string();
    cloud
        .controller(&["certify-operator", "--config", &config, "--out", &out])?
        .ok()?;
    Ok(machine)
}

/// Returns the fingerprint of the CA that the controller has stored.
fn accept_ca(cloud: &Cloud, controller: &str, more: &[&str]) -> Result<String> {
    let file = cloud.scratch().join("new-ca").display().to_string();
    let config = cloud
        .dir()
        .join(controller)
        .join("controller.toml")
        .display()
        .to_string();
    let printed = cloud
        .controller(&[&["accept-ca", &file, "--config", &config], more].concat())?
        .ok()?;
    Ok(printed
        .split_whitespace()
        .last()
        .context("a fingerprint")?
        .to_owned())
}

/// Runs `join --again` on `host`, with a token that was made for the host `name`.
fn paste_token(cloud: &Cloud, name: &str, host: &str) -> Result<String> {
    let added = json(cloud, &format!("node add {name}"))?;
    let mut join = clean_command(bin("cloudctl")?);
    join.args(["join", "--again", "--token", text(&added["token"])?]);
    join.args(["--controller", &format!("127.0.0.1:{}", cloud.base_port())]);
    run(join.arg("--dir").arg(cloud.dir().join(host)))?.ok()
}

fn join_again(cloud: &Cloud, host: &str) -> Result<()> {
    paste_token(cloud, host, host)?;
    cloud.process(host)?.kill()?;
    cloud.start().map(drop)
}

/// Runs the stolen controller at its old address, which the operator's configuration still lists.
fn commands_pass_the_stolen_controller(cloud: &Cloud, stolen: &Path) -> Result<()> {
    let report = cloud.try_ctl(&["doctor"])?.out;
    let port = cloud.base_port() + 2;
    ensure!(!report.contains(&format!(":{port}")), "{report}");
    let mut controller = clean_command(bin("cloud-controller")?);
    controller
        .args(["run", "--config"])
        .arg(stolen.join("controller.toml"));
    let mut controller = controller.stderr(std::process::Stdio::null()).spawn()?;
    let listens = || Ok(std::net::TcpStream::connect(("127.0.0.1", port))?);
    let passed = cloud.until("it listens", listens).and_then(|_| {
        // A client that has forgotten the removal begins with that address once in three times.
        (0..12).try_for_each(|_| {
            fs::remove_dir_all(cloud.dir().join("controllers"))?;
            ctl(cloud, "list").map(drop)
        })
    });
    controller.kill()?;
    controller.wait()?;
    passed
}

/// After the next theft, neither the file of this leak nor the first CA may pass for a new CA.
fn used_cas_are_refused(cloud: &Cloud, stolen: &Path) -> Result<()> {
    let refusal = |more| {
        format!(
            "{:#}",
            accept_ca(cloud, "controller-1", more).expect_err("it was used")
        )
    };
    assert!(refusal(&["--generate"]).contains("from an earlier leak"));
    assert!(refusal(&[]).contains("has used this CA"));
    let first =
        fs::read_to_string(stolen.join("ca.key"))? + &fs::read_to_string(stolen.join("ca.pem"))?;
    fs::write(cloud.scratch().join("new-ca"), first)?;
    assert!(refusal(&[]).contains("has used this CA"));
    Ok(())
}

fn a_tenant_gets_a_new_file(cloud: &Cloud) -> Result<()> {
    let [first, second] = ["first.toml", "second.toml"].map(|name| cloud.scratch().join(name));
    let onboard =
        |file: &Path| format!("project onboard shop --user alice --out {}", file.display());
    ctl(cloud, &onboard(&first))?;
    refused_for(cloud, &onboard(&second), 5, "--credentials")?;
    let create = "access-key create --project shop --principal alice --role admin --credentials";
    ctl(cloud, &format!("{create} {}", second.display()))?;
    assert!(!fs::read_to_string(&second)?.contains(&format!(":{}", cloud.base_port() + 2)));
    let mut login = clean_command(bin("cloudctl")?);
    login.env("HOME", cloud.scratch().join("alice"));
    run(login.arg("login").arg(second))?.ok().map(drop)
}

fn open_backups(cloud: &Cloud, target: &Path, secret: &Path) -> Result<String> {
    let [target, secret] = [target, secret].map(|path| path.display().to_string());
    cloud
        .controller(&["backup-show", &target, "--cluster-secret", &secret])?
        .ok()
}

#[test]
#[ignore = "suite cluster"]
fn a_stolen_controller_opens_nothing_after_the_rotations_for_a_leak() -> Result<()> {
    let cloud = &cloud()?;
    let own_key = cloud.scratch().join("own").display().to_string();
    shell(&format!("ssh-keygen -q -t ed25519 -N '' -f {own_key}"))?;
    ctl(cloud, &format!("ssh-key import own {own_key}.pub"))?;
    ctl(
        cloud,
        "launch micro --name web --node node-1 --ssh-key me --ssh-key own",
    )?;
    let booted = boot_id(cloud, "web")?;
    let tenant = Machine::tenant(cloud, "tenant")?;
    let runtime = Runtime::new()?;
    let site = runtime.block_on(Site::of(cloud))?;
    let login = runtime.block_on(site.join(EMAIL, "default", AccessRole::Member))?;
    runtime.block_on(site.enroll(&login))?;
    let target = cloud.scratch().join("backups");
    fs::create_dir(&target)?;
    ctl(
        cloud,
        &format!("cluster backup-schedule set {} --encrypt", target.display()),
    )?;
    let early_backup = cloud.scratch().join("early.nube");
    ctl(cloud, &format!("cluster backup {}", early_backup.display()))?;

    // The stolen files open everything, also after the controller's removal.
    cloud.process("controller-3")?.kill()?;
    let stolen = cloud.scratch().join("stolen");
    shell(&format!(
        "cp -R {} {}",
        cloud.dir().join("controller-3").display(),
        stolen.display()
    ))?;
    let stolen_secret = stolen.join("cluster.secret");
    let removal = cloud.try_ctl(&["cluster", "remove", "3"])?;
    assert!(removal.err.contains("knew the CA's key"), "{}", removal.err);
    let thief = thief(cloud, &stolen)?;
    thief.ctl(&["list"])?;
    open_backups(cloud, &target, &stolen_secret)?;
    let mut watch = clean_command(bin("cloudctl")?);
    watch.args(["--config", &thief.config, "events", "--follow"]);
    let mut watch = watch.stdout(std::process::Stdio::null()).spawn()?;

    let fingerprint = accept_ca(cloud, "controller-1", &["--generate"])?;
    let rotate_ca = format!("cluster rotate-ca --leaked {fingerprint}");
    refused_for(cloud, &rotate_ca, 1, "controller 2 lacks this CA")?;
    accept_ca(cloud, "controller-2", &[])?;
    assert!(watch.try_wait()?.is_none(), "the thief's watch is open");
    ctl(cloud, &rotate_ca)?;
    cloud.certify_operator()?;
    cloud.until("the thief's certificate is refused", || {
        thief.is_refused("CA was replaced")
    })?;
    cloud.until("the thief's watch has ended", || {
        watch.try_wait()?.context("it runs")
    })?;

    // Nothing learns the new CA from the old one, and nobody joins with an old access key.
    let old_ca = tenant.ca()?;
    tenant.ctl(&["list"])?;
    assert_eq!(tenant.ca()?, old_ca);
    assert_eq!(
        fs::read_to_string(cloud.dir().join("node-1/ca.pem"))?,
        old_ca
    );
    refused_for(cloud, "node add node-1", 1, "rotate-secret --leaked")?;
    let beside_backups = format!("cluster rotate-secret {}/secret", target.display());
    refused_for(cloud, &beside_backups, 2, "target of the backups")?;
    let secret = cloud.scratch().join("new.secret");
    let secret_name = secret.display().to_string();
    let rotate_secret = [
        "cluster",
        "rotate-secret",
        "--leaked",
        "--yes",
        &secret_name,
    ];
    let steps = cloud.try_ctl(&rotate_secret)?.ok()?;
    assert!(steps.contains("join each host again"), "{steps}");
    let repeated = cloud.try_ctl(&rotate_secret)?;
    assert!(
        repeated.err.contains("nothing was replaced"),
        "{}",
        repeated.err
    );
    cloud.until("the access key has ended", || {
        tenant.is_refused("access key")
    })?;
    let site = runtime.block_on(Site::of(cloud))?;
    let ended = runtime
        .block_on(site.id_of(&login))
        .expect_err("it has ended");
    assert!(ended.to_string().contains("authentication"), "{ended}");
    runtime.block_on(site.log_in(EMAIL, PASSWORD, ""))?;

    let refusal = paste_token(cloud, "node-2", "node-1").expect_err("another host's token");
    assert!(
        format!("{refusal:#}").contains("this host is `node-1`"),
        "{refusal:#}"
    );
    for host in ["node-1", "node-2"] {
        join_again(cloud, host)?;
    }
    cloud.until("the rotation has finished by itself", || {
        let ca = json(cloud, "cluster ca")?;
        ensure!(ca["stage"] == "CA_STAGE_FINISHED", "{ca}");
        tenant.is_refused("copies the new `ca.pem`")
    })?;
    fs::copy(
        cloud.dir().join("pki/ca.pem"),
        cloud.scratch().join("thief/ca.pem"),
    )?;
    thief.is_refused("CA was replaced")?;

    a_tenant_gets_a_new_file(cloud)?;
    commands_pass_the_stolen_controller(cloud, &stolen)?;
    used_cas_are_refused(cloud, &stolen)?;
    refused_for(cloud, &rotate_ca, 1, "nothing was replaced")?;

    // The generated key is revoked, and the imported one opens the guest that has kept running.
    assert_eq!(
        column(&json(cloud, "ssh-key list")?["ssh_keys"], "name"),
        ["own"]
    );
    let with_own_key = format!("ssh -i {own_key} web -- cat /proc/sys/kernel/random/boot_id");
    assert_eq!(ctl(cloud, &with_own_key)?.trim(), booted);
    cloud.until("the guest refuses the generated key", || {
        let generated = shell(&format!(
            "ls {}/keys/key-* | head -n 1",
            cloud.dir().display()
        ))?;
        refused_for(
            cloud,
            &format!("ssh -i {generated} web -- true"),
            255,
            "Permission denied",
        )
    })?;

    ctl(cloud, "cluster backup-schedule set --keep 5")?;
    let refusal = open_backups(cloud, &target, &stolen_secret).expect_err("the backup is newer");
    assert!(
        format!("{refusal:#}").contains("after the cluster secret was replaced"),
        "{refusal:#}"
    );
    open_backups(cloud, &target, &secret)?;

    // A backup from before the leak brings neither the stolen secret nor its credentials back.
    let refusal = cloud
        .restore(&early_backup, &stolen_secret, true)?
        .refused(1)?;
    assert!(refusal.contains("this secret has leaked"), "{refusal}");
    ctl(cloud, "list").context("the refusal has stopped the cluster")?;
    let restored = cloud.restore(&early_backup, &secret, true)?.ok()?;
    assert!(restored.contains("\"precedes_leak\": true"), "{restored}");
    cloud.start()?;
    assert_eq!(
        json(cloud, "access-key list")?["access_keys"],
        serde_json::json!([])
    );
    let late_backup = cloud.scratch().join("late.nube");
    ctl(cloud, &format!("cluster backup {}", late_backup.display()))?;
    let refusal = cloud
        .restore(&late_backup, &stolen_secret, true)?
        .refused(1)?;
    assert!(
        refusal.contains("before the secret was replaced"),
        "{refusal}"
    );
    Ok(())
}
