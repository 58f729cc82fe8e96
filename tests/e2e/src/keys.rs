//! Changes the SSH keys of existing guests, and checks who can log in.

use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, eventually, run};

/// An emulated Debian VM on a busy host takes minutes.
const WITHIN: Duration = Duration::from_secs(900);
const WAIT: [&str; 2] = ["--wait-timeout", "900"];

pub struct Key<'a> {
    cloud: &'a Cloud,
    pub name: String,
    file: String,
}

impl<'a> Key<'a> {
    fn generate(cloud: &'a Cloud, name: &str) -> anyhow::Result<Self> {
        let file = cloud.scratch().join(format!("key-{name}"));
        let file = file.to_str().context("a UTF-8 path")?.to_owned();
        run(Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f", &file]))?
            .ok()?;
        let name = name.to_owned();
        Ok(Self { cloud, name, file })
    }

    fn public(&self) -> anyhow::Result<String> {
        let text = std::fs::read_to_string(format!("{}.pub", self.file))?;
        Ok(text.trim().to_owned())
    }

    /// Until it is revoked, a launch has to name its keys.
    pub fn registered(cloud: &'a Cloud, name: &str) -> anyhow::Result<Self> {
        let key = Self::generate(cloud, name)?;
        cloud.ctl(&["ssh-key", "import", name, &format!("{}.pub", key.file)])?;
        Ok(key)
    }

    /// A new key that logs in to a running guest.
    pub fn attached(cloud: &'a Cloud, name: &str, guest: &str) -> anyhow::Result<Self> {
        let key = Self::registered(cloud, &format!("{guest}-{name}"))?;
        cloud.ctl(&[&["ssh-key", "attach", &key.name, guest][..], &WAIT].concat())?;
        key.logs_in(guest)?;
        Ok(key)
    }

    /// A key that only the guest knows.
    pub fn added_by_hand(cloud: &'a Cloud, guest: &str) -> anyhow::Result<Self> {
        let key = Self::generate(cloud, &format!("{guest}-own"))?;
        let public = key.public()?;
        let add = format!("umask 077; mkdir -p .ssh; echo '{public}' >>.ssh/authorized_keys");
        cloud.ssh(guest, &[&add])?;
        Ok(key)
    }

    /// Returns when all running guests have followed.
    pub fn revoke(&self) -> anyhow::Result<()> {
        let revoke = ["ssh-key", "revoke", &self.name];
        self.cloud.ctl(&[&revoke[..], &WAIT].concat()).map(drop)
    }

    /// A login with only this key.
    pub fn command(&self, guest: &str, line: &str) -> anyhow::Result<Command> {
        let login = ["ssh", "-i", &self.file, "--ssh-arg=-oBatchMode=yes"];
        let rest = ["--boot-wait", "600", guest, "--", line];
        self.cloud.command(&[&login[..], &rest].concat())
    }

    pub fn logs_in(&self, guest: &str) -> anyhow::Result<()> {
        assert_eq!(run(&mut self.command(guest, "echo in")?)?.ok()?, "in\n");
        Ok(())
    }

    /// No attempt may log in. One is repeated only if it ends before authentication: the cloud
    /// closes tunnels when a guest first reports on a revocation.
    pub fn is_refused(&self, guest: &str) -> anyhow::Result<()> {
        let mut errors = String::new();
        for _ in 0..3 {
            let done = run(&mut self.command(guest, "echo in")?)?;
            assert_eq!(done.out, "", "{} logs in to {guest}", self.name);
            errors += &done.refused(255)?;
            if errors.contains("Permission denied") {
                return Ok(());
            }
        }
        anyhow::bail!("{guest}: {errors}")
    }
}

/// Waits for a key state, such as `CURRENT`, and returns the reported problem.
pub fn state_becomes(cloud: &Cloud, guest: &str, state: &str) -> anyhow::Result<String> {
    eventually(&format!("the keys of {guest} are {state}"), WITHIN, || {
        let shown = cloud.json(&["show", guest])?;
        let now = &shown["ssh_key_state"];
        let problem = &shown["ssh_key_problem"];
        if *now != format!("SSH_KEY_STATE_{state}") {
            // Each call takes processor time from the guest.
            std::thread::sleep(Duration::from_millis(300));
            anyhow::bail!("{now}: {problem}");
        }
        Ok(problem.as_str().unwrap_or_default().to_owned())
    })
}

/// A running guest gains and loses a key, and keeps one that was added by hand.
pub fn a_running_guest_follows(cloud: &Cloud, guest: &str) -> anyhow::Result<()> {
    let own = Key::added_by_hand(cloud, guest)?;
    let lost = Key::attached(cloud, "lost", guest)?;
    // An unprivileged account has a copy.
    let public = lost.public()?;
    let file = "/srv/other/.ssh/authorized_keys";
    let copy = format!(
        "echo other:x:4242:4242::/srv/other:/bin/sh >>/etc/passwd; [ ! -f /etc/shadow ] || \
         echo 'other:*:1::::::' >>/etc/shadow; umask 022; mkdir -p /srv/other/.ssh; \
         echo '{public}' >{file}; chown -R 4242 /srv/other"
    );
    cloud.ctl(&["exec", guest, "--", "/bin/sh", "-ec", &copy])?;
    lost.revoke()?;
    assert_eq!(cloud.ctl(&["exec", guest, "--", "cat", file])?, "");
    lost.is_refused(guest)?;
    own.logs_in(guest)
}

/// Revokes a key while it is on a stopped guest's disk and in its snapshot. A clone, the guest and
/// its restored snapshot must refuse their first connection. `before` runs before the snapshot.
pub fn old_disks_refuse(cloud: &Cloud, guest: &str, before: &str) -> anyhow::Result<()> {
    let copy = format!("{guest}-copy");
    let snapshot = format!("{guest}-before");
    let stolen = Key::attached(cloud, "stolen", guest)?;
    let refuses = |name: &str, line: &str| -> anyhow::Result<()> {
        stolen.is_refused(name)?;
        state_becomes(cloud, name, "CURRENT")?;
        assert_eq!(cloud.ssh(name, &[line])?, "early", "{name}");
        Ok(())
    };
    cloud.ssh(guest, &[&format!("{before} && echo early >age && sync")])?;
    cloud.ctl(&["snapshot", "create", &snapshot, "--from", guest])?;
    cloud.ctl(&["stop", guest, "--wait"])?;
    stolen.revoke()?;
    let stopped = cloud.json(&["show", guest])?;
    assert_eq!(stopped["ssh_key_state"], "SSH_KEY_STATE_AT_NEXT_START");

    cloud.ctl(&["clone", guest, &copy, "--wait", "none"])?;
    refuses(&copy, "cat age")?;
    cloud.ctl(&["delete", &copy, "--wait"])?;
    cloud.ctl(&["start", guest, "--wait"])?;
    refuses(guest, "cat age; echo late >age")?;
    cloud.ctl(&["snapshot", "restore", &snapshot, "--wait"])?;
    refuses(guest, "cat age")?;
    cloud.ctl(&["snapshot", "delete", &snapshot]).map(drop)
}
