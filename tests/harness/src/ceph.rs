//! A Ceph cluster of one monitor and one OSD, with the pool `rbd` and the user `client.nube`.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::run;

const KEYS: &str = "key() { ceph-authtool keyring --gen-key --name \"$@\"; }
    key mon. --create-keyring
    key client.admin --cap mon 'allow *' --cap osd 'allow *'
    key osd.0 --cap mon 'profile osd' --cap osd 'allow *'
    ceph-mon -i a --mkfs";
const OSD: &str = "id=$(cat /proc/sys/kernel/random/uuid)
    ceph osd create $id; mkdir osd; ceph-osd -i 0 --mkfs --osd-uuid $id";
const POOL: &str = "ceph osd pool create rbd 8; rbd pool init rbd
    ceph auth get-or-create client.nube mon 'profile rbd' osd 'profile rbd pool=rbd' >nube.keyring";

/// Dropping it kills the daemons.
pub struct Ceph {
    dir: PathBuf,
    daemons: Vec<Child>,
}

impl Ceph {
    /// Listens on `address` in the calling thread's network namespace.
    pub fn start(dir: &Path, address: &str) -> anyhow::Result<Self> {
        fs::create_dir(dir)?;
        let at = dir.display();
        let id = fs::read_to_string("/proc/sys/kernel/random/uuid")?;
        let common = format!("[global]\nfsid={id}mon_host=v2:{address}:3300\nrun_dir={at}\n");
        let server = format!(
            "{common}public_addr={address}\ncluster_addr={address}\nkeyring={at}/keyring\n\
             log_file={at}/log\nmon_cluster_log_to_file=false\nmon_data={at}/mon\n\
             mon_data_avail_crit=0\ncrash_dir={at}/crash\nosd_data={at}/osd\n\
             osd_pool_default_size=1\nbluestore_block_size=4G\n"
        );
        fs::write(dir.join("ceph.conf"), server)?;
        let client = format!("{common}keyring={at}/nube.keyring\n");
        fs::write(dir.join("nube.conf"), client)?;
        let mut ceph = Self {
            dir: dir.to_owned(),
            daemons: Vec::new(),
        };
        ceph.script(KEYS)?;
        ceph.spawn("ceph-mon", "a")?;
        ceph.script(OSD)?;
        ceph.spawn("ceph-osd", "0")?;
        ceph.script(POOL)?;
        Ok(ceph)
    }

    /// The line for `agent.toml`.
    pub fn setting(&self) -> String {
        let dir = self.dir.display();
        format!("ceph = {{ pool = \"rbd\", user = \"nube\", conf = \"{dir}/nube.conf\" }}")
    }

    /// The configuration file of `client.nube`.
    pub fn client_conf(&self) -> PathBuf {
        self.dir.join("nube.conf")
    }

    /// Kills the daemons. Their data stays.
    pub fn stop(&mut self) -> anyhow::Result<()> {
        while let Some(mut daemon) = self.daemons.pop() {
            daemon.kill()?;
            daemon.wait()?;
        }
        Ok(())
    }

    /// Starts the daemons after [`Self::stop`], and returns when they answer.
    pub fn restart(&mut self) -> anyhow::Result<()> {
        self.spawn("ceph-mon", "a")?;
        self.spawn("ceph-osd", "0")?;
        self.images().map(drop)
    }

    /// The names of the pool's images, one on each line.
    pub fn images(&self) -> anyhow::Result<String> {
        self.script("rbd ls")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.dir);
        command.env("CEPH_CONF", self.dir.join("ceph.conf"));
        command
    }

    /// Runs Ceph's tools as its admin. They wait forever for a daemon that has failed.
    pub fn script(&self, script: &str) -> anyhow::Result<String> {
        let mut command = self.command("timeout");
        run(command.args(["180", "sh", "-ec", script]))?.ok()
    }

    fn spawn(&mut self, program: &str, id: &str) -> anyhow::Result<()> {
        let mut command = self.command(program);
        command.args(["--foreground", "-i", id]);
        let daemon = command.stdin(Stdio::null()).spawn()?;
        self.daemons.push(daemon);
        Ok(())
    }
}

impl Drop for Ceph {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("a Ceph daemon was not killed: {error}");
        }
    }
}
