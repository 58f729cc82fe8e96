//! Unmodified `ssh`, `sftp`, `rsync`, `git` and Ansible, with the files of `cloudctl ssh-config`.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::Context;
use nube_harness::{Cloud, run};

/// A user whose SSH configuration has only the `Include` line.
pub struct OpenSsh {
    home: PathBuf,
    inventory: String,
}

impl OpenSsh {
    pub fn configure(cloud: &Cloud) -> anyhow::Result<Self> {
        Self::configure_with(cloud, "openssh", &["ssh-config"])
    }

    pub fn configure_project(cloud: &Cloud, project: &str) -> anyhow::Result<Self> {
        let domain = format!("{project}.nube");
        Self::configure_with(
            cloud,
            project,
            &["--project", project, "ssh-config", "--domain", &domain],
        )
    }

    fn configure_with(cloud: &Cloud, user: &str, command: &[&str]) -> anyhow::Result<Self> {
        let home = cloud.scratch().join(user);
        fs::create_dir_all(&home)?;
        fs::write(home.join("config"), cloud.ctl(command)?)?;
        let written = cloud.json(command)?;
        let inventory = written["inventory"].as_str().context("an inventory")?;
        let inventory = inventory.to_owned();
        Ok(Self { home, inventory })
    }

    /// Runs a program in the user's directory, and returns its trimmed output.
    fn output(&self, program: &str, args: &[&str]) -> anyhow::Result<String> {
        let options = format!("-F {} -oBatchMode=yes", self.home.join("config").display());
        let mut command = Command::new(program);
        command.args(args).current_dir(&self.home);
        command.env("HOME", &self.home).env_remove("SSH_AUTH_SOCK");
        command.env("SHELL", "/bin/sh").env("LC_ALL", "C.UTF-8");
        command.env("RSYNC_RSH", format!("ssh {options}"));
        command.env("GIT_SSH_COMMAND", format!("ssh {options}"));
        command.env("ANSIBLE_SSH_COMMON_ARGS", &options);
        for name in ["HOME", "LOCAL_TEMP", "SSH_CONTROL_PATH_DIR"] {
            command.env(format!("ANSIBLE_{name}"), self.home.join("ansible"));
        }
        // Each process takes seconds in an emulated guest.
        command.env("ANSIBLE_PIPELINING", "1");
        command.env("ANSIBLE_PYTHON_INTERPRETER", "/usr/bin/python3");
        command.env("ANSIBLE_TIMEOUT", "300");
        Ok(run(&mut command)?.ok()?.trim().to_owned())
    }

    fn ssh(&self, host: &str, line: &str) -> anyhow::Result<String> {
        self.output("ssh", &["-F", "config", "-oBatchMode=yes", host, line])
    }

    /// Logs in with strict checking of the host key.
    pub fn hostname_of(&self, name: &str, project: &str) -> anyhow::Result<String> {
        self.ssh(&format!("{name}.{project}.nube"), "hostname")
    }

    /// Checks `ssh`, `rsync`, `sftp` and Ansible. The instance must have the label `role=NAME`.
    pub fn reaches(&self, name: &str, user: &str) -> anyhow::Result<()> {
        let host = format!("{name}.nube");
        let who = self.ssh(&host, "echo $(id -un) $(hostname)")?;
        assert_eq!(who, format!("{user} {name}"));

        let text: String = (0..10_000).map(|at| format!("{name} {at}\n")).collect();
        fs::write(self.home.join("sent"), &text)?;
        self.output("rsync", &["sent", &format!("{host}:copied")])?;
        fs::write(self.home.join("batch"), "get copied fetched\n")?;
        self.output("sftp", &["-F", "config", "-b", "batch", &host])?;
        let fetched = fs::read_to_string(self.home.join("fetched"))?;
        anyhow::ensure!(fetched == text, "{name}: the copy differs");

        let group = format!("role_{name}");
        let ping = ["-i", &self.inventory, &group, "-m", "ping", "--one-line"];
        let said = self.output("ansible", &ping)?;
        assert!(said.starts_with(&format!("{name} | SUCCESS")), "{said}");
        assert!(said.contains("\"ping\": \"pong\""), "{said}");
        assert_eq!(said.lines().count(), 1, "{said}");
        Ok(())
    }

    /// Pushes a commit to a guest that has `git`, and clones it again.
    pub fn git_reaches(&self, name: &str) -> anyhow::Result<()> {
        let host = format!("{name}.nube");
        let url = format!("{name}.nube:site.git");
        let git = |line: &str| self.output("git", &line.split(' ').collect::<Vec<_>>());
        self.ssh(&host, "git init -q --bare -b main site.git")?;
        git("init -q -b main site")?;
        fs::write(self.home.join("site/page"), "pushed\n")?;
        git("-C site add page")?;
        git("-C site -c user.name=Ann -c user.email=ann@example.com commit -q -m first")?;
        git(&format!("-C site push -q {url} main"))?;
        git(&format!("clone -q {url} again"))?;
        let page = fs::read_to_string(self.home.join("again/page"))?;
        assert_eq!(page, "pushed\n");
        Ok(())
    }
}
