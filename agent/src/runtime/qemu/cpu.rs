//! The CPU that a VM sees, and the QEMU option that gives it the same CPU on another host.
//!
//! QEMU is asked, and not `/proc/cpuinfo`, whose flags differ between kernels. A process keeps the
//! model that it was started with, so a running VM's own QEMU is the record of it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::command_line::{MACHINE_TYPE, default_cpu};
use crate::host::accelerator::Accelerator;
use crate::sandbox::qmp::{self, Qmp};

/// A QEMU that has closed its control channel is about to exit.
const EXIT_MAX: Duration = Duration::from_secs(5);

/// A guest may have compromised the QEMU that described it, so no part of it is trusted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cpu {
    /// The model's name, such as `host` or `Nehalem`.
    model: String,
    /// The model's static expansion: every feature, and the CPU's identity.
    properties: BTreeMap<String, Value>,
    address_bits: u64,
}

async fn property(control: &Qmp, name: &str) -> Result<Value, qmp::Error> {
    // `query-cpus-fast` would name this path, in an answer that is too long for a large VM.
    let arguments = json!({ "path": "/machine/unattached/device[0]", "property": name });
    control.execute("qom-get", arguments, None).await
}

impl Cpu {
    /// Asks a QEMU for the CPU of its VM.
    pub async fn query(control: &Qmp) -> Result<Self, qmp::Error> {
        let class = property(control, "type").await?;
        let model = class
            .as_str()
            .and_then(|class| class.strip_suffix("-x86_64-cpu"));
        let model = model.ok_or_else(|| io::Error::other("QEMU names no CPU model"))?;
        // The process's `-cpu` options apply to this too.
        let arguments = json!({ "type": "static", "model": { "name": model } });
        let mut expanded = control
            .execute("query-cpu-model-expansion", arguments, None)
            .await?;
        let properties = expanded.pointer_mut("/model/props").map(Value::take);
        let properties = serde_json::from_value(properties.unwrap_or_default());
        Ok(Self {
            model: model.to_owned(),
            properties: properties.map_err(io::Error::other)?,
            address_bits: property(control, "phys-bits").await?.as_u64().unwrap_or(0),
        })
    }

    pub fn features(&self) -> BTreeSet<&str> {
        let enabled = self.properties.iter().filter(|(_, value)| **value == true);
        enabled.map(|(name, _)| name.as_str()).collect()
    }

    /// Returns the `-cpu` option that turns this CPU into `guest`, which has the same model.
    fn option_for(&self, guest: &Self) -> Result<String, String> {
        if self.properties.get("vendor") != guest.properties.get("vendor") {
            return Err("the target's processor is another vendor's".to_owned());
        }
        let mut unknown = guest.features();
        unknown.retain(|feature| !self.properties.contains_key(*feature));
        check_none_missing(unknown)?;
        let mut option = self.model.clone();
        for (name, local_value) in &self.properties {
            let value = match (local_value, guest.properties.get(name)) {
                (local_value, Some(wanted)) if local_value == wanted => continue,
                (Value::Bool(false), Some(Value::Bool(true))) => "on".to_owned(),
                // This also turns off a feature that the source's QEMU does not know.
                (Value::Bool(true), _) => "off".to_owned(),
                (Value::Number(_), Some(Value::Number(number))) => number.to_string(),
                // A comma cannot be escaped here.
                (Value::String(_), Some(Value::String(text))) => text.replace([',', '\0'], " "),
                _ => continue,
            };
            option += &format!(",{name}={value}");
        }
        if self.address_bits > guest.address_bits {
            option += &format!(",host-phys-bits-limit={}", guest.address_bits);
        }
        Ok(option)
    }
}

/// Fails with the names of the missing features, if there are any.
fn check_none_missing<'a>(missing: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    match Vec::from_iter(missing).join(", ") {
        names if names.is_empty() => Ok(()),
        names => Err(format!("the target's processor lacks {names}")),
    }
}

/// Starts VMs that never run, to learn what this host offers.
#[derive(Debug, Clone, Copy)]
pub struct Prober<'a> {
    pub qemu: &'a Path,
    pub accelerator: Accelerator,
}

impl Prober<'_> {
    /// Returns the CPU that a `-cpu` option gives, and those of its features that this host lacks.
    pub async fn probe(self, option: &str) -> Result<(Cpu, Vec<String>), String> {
        let start_error = |error: io::Error| format!("QEMU does not start: {error}");
        let (ours, theirs) = UnixStream::pair().map_err(start_error)?;
        let mut child = tokio::process::Command::new(self.qemu)
            .args(["-accel", self.accelerator.name(), "-machine", MACHINE_TYPE])
            .args(["-cpu", option, "-m", "16", "-S"])
            .args(["-nodefaults", "-no-user-config", "-display", "none"])
            .args(["-chardev", "socket,id=qmp,fd=0"])
            .args(["-mon", "chardev=qmp,mode=control"])
            .stdin(OwnedFd::from(theirs.into_std().map_err(start_error)?))
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(start_error)?;
        let query = async {
            let (control, _events) = Qmp::handshake(ours).await?;
            let missing = property(&control, "unavailable-features").await?;
            let missing = serde_json::from_value(missing).map_err(io::Error::other)?;
            Ok::<_, qmp::Error>((Cpu::query(&control).await?, missing))
        };
        match query.await {
            Ok(probed) => child.kill().await.map(|()| probed).map_err(start_error),
            Err(error) => match tokio::time::timeout(EXIT_MAX, child.wait_with_output()).await {
                Ok(Ok(output)) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
                _ => Err(error.to_string()),
            },
        }
    }

    /// Returns the `-cpu` option for a VM that moves here, or `None` if the default fits.
    pub async fn option_for(self, guest: &Cpu) -> Result<Option<String>, String> {
        let (default, _) = self.probe(default_cpu(self.accelerator)).await?;
        if default == *guest {
            return Ok(None);
        }
        let is_plain =
            |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        if !guest.model.chars().all(is_plain) {
            return Err("its CPU model has an invalid name".to_owned());
        }
        // Start from this host's form of the guest's model, add the differences, and check the
        // result.
        let (same_model, _) = self.probe(&guest.model).await?;
        let option = same_model.option_for(guest)?;
        let (resulting_cpu, missing) = self.probe(&option).await?;
        check_none_missing(missing.iter().map(String::as_str))?;
        match resulting_cpu.address_bits < guest.address_bits {
            true => Err("the target's processor has fewer address bits".to_owned()),
            false => Ok(Some(option)),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn emulation() -> Prober<'static> {
        Prober {
            qemu: Path::new("qemu-system-x86_64"),
            accelerator: Accelerator::Tcg,
        }
    }

    async fn cpu(option: &str) -> Cpu {
        emulation().probe(option).await.expect(option).0
    }

    /// `max` is to emulation what `host` is to KVM.
    #[tokio::test]
    #[ignore = "tests/run"]
    async fn a_host_with_more_features_gives_a_vm_the_cpu_that_it_had() {
        for source in [
            "max,avx2=off,model=60,model-id=An older one",
            "Nehalem,+aes",
        ] {
            let guest = cpu(source).await;
            let option = emulation().option_for(&guest).await.expect(source);
            assert_eq!(cpu(&option.expect("not the default")).await, guest);
        }
        let default = cpu(default_cpu(Accelerator::Tcg)).await;
        assert_eq!(emulation().option_for(&default).await, Ok(None));
    }

    #[tokio::test]
    #[ignore = "tests/run"]
    async fn a_feature_that_only_the_targets_qemu_knows_stays_off() {
        let mut guest = cpu("max").await;
        assert_eq!(guest.properties.remove("movbe"), Some(true.into()));
        let option = emulation().option_for(&guest).await;
        assert_eq!(option, Ok(Some("max,movbe=off".to_owned())));
    }

    #[tokio::test]
    #[ignore = "tests/run"]
    async fn a_refusal_names_what_the_target_lacks() {
        let max = cpu("max").await;
        let with = |name: &str, value: Value| {
            let mut guest = max.clone();
            guest.properties.insert(name.to_owned(), value);
            guest
        };
        let named = |model: &str| Cpu {
            model: model.to_owned(),
            ..max.clone()
        };
        let wide = Cpu {
            address_bits: 52,
            ..max.clone()
        };
        for (guest, cause) in [
            (with("avx512f", true.into()), "lacks avx512f"),
            (with("future", true.into()), "lacks future"),
            (with("vendor", "CentaurHauls".into()), "another vendor's"),
            (wide, "fewer address bits"),
            (named("max,pmu=on"), "invalid name"),
            (named("Z80"), "Z80"),
        ] {
            let refusal = emulation().option_for(&guest).await.expect_err(cause);
            assert!(refusal.contains(cause), "{refusal}");
        }
        let guest = with("model-id", "x,avx512f=on".into());
        let option = emulation().option_for(&guest).await;
        assert_eq!(option, Ok(Some("max,model-id=x avx512f=on".to_owned())));
    }
}
