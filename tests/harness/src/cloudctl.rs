//! The `cloudctl` of a test cluster, for steps that run on several kinds of clusters.

use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

/// Far longer than a step takes on a loaded host.
pub const PATIENCE: Duration = Duration::from_secs(120);

pub trait Cloudctl {
    /// Returns the standard output of a command that succeeds.
    fn ctl(&self, args: &[&str]) -> anyhow::Result<String>;

    /// Retries for as long as a step may take on this cluster.
    fn until<T>(&self, what: &str, look: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        crate::eventually(what, PATIENCE, look)
    }

    /// Runs `cloudctl -o json` and parses the output.
    fn json(&self, args: &[&str]) -> anyhow::Result<Value> {
        let text = self.ctl(&[args, &["-o", "json"]].concat())?;
        serde_json::from_str(&text).with_context(|| format!("{args:?} printed: {text}"))
    }

    /// Runs a command in a guest and returns its trimmed output.
    fn ssh(&self, name: &str, command: &[&str]) -> anyhow::Result<String> {
        // An emulated guest on a busy host can boot for long without console output.
        let login = ["ssh", "--boot-wait", "180", name, "--"];
        Ok(self.ctl(&[&login, command].concat())?.trim().to_owned())
    }

    /// Checks that replaying the log gives exactly the same bill.
    fn verify_bill(&self) -> anyhow::Result<()> {
        let verified = self.json(&["bill", "verify"])?;
        anyhow::ensure!(
            verified["exact"] == true,
            "the bill is not exact: {verified:#}"
        );
        Ok(())
    }
}

impl Cloudctl for crate::Cloud {
    fn ctl(&self, args: &[&str]) -> anyhow::Result<String> {
        self.try_ctl(args)?.ok()
    }
}

impl Cloudctl for crate::lab::Lab {
    fn ctl(&self, args: &[&str]) -> anyhow::Result<String> {
        self.try_ctl(args)?.ok()
    }
}
