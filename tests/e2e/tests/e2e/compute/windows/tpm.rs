//! A secret that is sealed to a VM's TPM stays with that VM.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use nube_e2e::foreign::{self, Guest};
use nube_e2e::{ctl, refuses};
use nube_harness::storage::{host_of, other_host, text};
use nube_harness::{Cloud, Cloudctl, Process, guest_of, tpm_of};

use super::cloud;
use crate::compute::machine_escape::is_apart_from;

const SECRET: &str = "key-of-the-disk";

/// Launches `vm`, and also returns its id.
fn with_secret(cloud: &Cloud) -> Result<(Guest<'_>, String)> {
    foreign::launch(cloud, "vm", "signed --os windows")?;
    let guest = Guest::booted(cloud, "vm")?;
    guest.run(&format!("secret seal {SECRET}"))?;
    opens(&guest)?;
    Ok((guest, text(&cloud.json(&["show", "vm"])?, "id")?))
}

fn opens(guest: &Guest<'_>) -> Result<()> {
    let opened = guest.run("secret open")?;
    ensure!(opened == SECRET, "{opened}");
    Ok(())
}

fn exits(cloud: &Cloud, tpm: Process) -> Result<()> {
    cloud.until("swtpm exits", || {
        ensure!(!tpm.is_alive(), "it still runs");
        Ok(())
    })
}

#[test]
#[ignore = "suite compute"]
fn a_secret_opens_after_a_live_move_and_restores_but_not_in_a_clone() -> Result<()> {
    let cloud = &cloud(2)?;
    let (guest, id) = with_secret(cloud)?;
    let first = tpm_of(&id)?;
    foreign::move_away(cloud, "vm", &[])?;
    guest.still_runs()?;
    opens(&guest)?;
    exits(cloud, first)?;

    ctl(cloud, "snapshot create before --from vm")?;
    ctl(cloud, "backup create vm --name saved")?;
    ctl(cloud, "clone vm clone --wait running")?;
    let clone = Guest::booted(cloud, "clone")?;
    let error = opens(&clone).expect_err("the clone has the same TPM");
    assert!(
        error.to_string().contains("integrity check failed"),
        "{error}"
    );
    assert_eq!(clone.run("secret seal own; secret open")?, "own");
    foreign::delete(cloud, "clone")?;

    guest.run("secret seal later")?;
    ctl(cloud, "snapshot restore before --wait")?;
    opens(&guest.next_boot()?)?;
    let last = tpm_of(&id)?;
    foreign::delete(cloud, "vm")?;
    exits(cloud, last)?;

    foreign::launch(cloud, "restored", "--backup saved")?;
    opens(&Guest::booted(cloud, "restored")?)
}

fn is_sandboxed(cloud: &Cloud, id: &str, host: &str) -> Result<()> {
    let tpm = tpm_of(id)?;
    let agent = cloud.process(host)?;
    is_apart_from(tpm, agent)?;
    let of = |process: Process, file: &str| PathBuf::from(format!("/proc/{}/{file}", process.pid));
    let uid = fs::metadata(of(tpm, ""))?.uid();
    assert_eq!(uid, fs::metadata(of(guest_of(id)?, ""))?.uid());
    assert_ne!(uid, 0);
    let status = fs::read_to_string(of(tpm, "status"))?;
    for line in ["NoNewPrivs:\t1", "Seccomp:\t2", "CapEff:\t0000000000000000"] {
        assert!(status.contains(line), "{status}");
    }
    for file in ["root/etc/shadow", "root/usr/bin/env"] {
        assert!(
            of(agent, file).exists() && !of(tpm, file).try_exists()?,
            "{file}"
        );
    }

    let state = format!(
        "{host}/data/instances/{}/tpm/tpm2-00.permall",
        id.trim_start_matches("i-")
    );
    let state = fs::read(cloud.dir().join(state))?;
    // About half of a state in plain text is zeros.
    let zeros = state.iter().filter(|byte| **byte == 0).count();
    assert!(zeros < state.len() / 10, "{zeros} of {}", state.len());
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn swtpm_is_sandboxed_and_a_secret_outlives_its_death() -> Result<()> {
    let cloud = &cloud(2)?;
    let (guest, id) = with_secret(cloud)?;
    let host = host_of(cloud, "vm")?;
    is_sandboxed(cloud, &id, &host)?;
    cloud.process(&host)?.kill()?;
    cloud.start_with(&[])?;
    guest.still_runs()?;
    opens(&guest)?;

    let reports_failure = |wanted: bool| {
        cloud.until("`why` has the state of the TPM", || {
            let why = ctl(cloud, "why vm")?;
            ensure!(why.contains("TPM has failed") == wanted, "{why}");
            Ok(())
        })
    };
    reports_failure(false)?;
    tpm_of(&id)?.kill()?;
    reports_failure(true)?;
    refuses(cloud, &format!("move vm --to {}", other_host(&host)), "TPM")?;
    guest.still_runs()?;
    guest.run("echo written >/disk/note; sync")?;
    ctl(cloud, "reboot vm --force --wait")?;
    let guest = guest.next_boot()?;
    opens(&guest)?;
    reports_failure(false)?;

    let tpm = tpm_of(&id)?;
    ctl(cloud, "stop vm --wait")?;
    exits(cloud, tpm)?;
    foreign::move_away(cloud, "vm", &["--cold"])?;
    ctl(cloud, "start vm --wait")?;
    let guest = guest.next_boot()?;
    assert_eq!(guest.run("cat /disk/note")?, "written");
    opens(&guest)
}

/// Backs up `vm`, clears its TPM, and restores the stopped VM.
fn restore_after_a_change(cloud: &Cloud, guest: &Guest<'_>) -> Result<()> {
    ctl(cloud, "backup create vm --name saved")?;
    guest.run("secret clear")?;
    ensure!(opens(guest).is_err(), "the TPM is as before");
    ctl(cloud, "stop vm --wait")?;
    ctl(cloud, "restore vm --backup saved --yes").map(drop)
}

#[test]
#[ignore = "suite compute"]
fn a_secret_opens_after_a_restore_in_place_and_a_move() -> Result<()> {
    let cloud = &cloud(2)?;
    let (guest, _) = with_secret(cloud)?;
    restore_after_a_change(cloud, &guest)?;
    foreign::move_away(cloud, "vm", &["--cold"])?;
    ctl(cloud, "start vm --wait")?;
    opens(&guest.next_boot()?)
}

#[test]
#[ignore = "suite compute"]
fn a_secret_on_a_boot_volume_opens_after_a_restore_in_place() -> Result<()> {
    let cloud = &cloud(1)?;
    ctl(cloud, "volume create root --image signed")?;
    foreign::launch(cloud, "vm", "--boot-volume root --os windows")?;
    let guest = Guest::booted(cloud, "vm")?;
    guest.run(&format!("secret seal {SECRET}"))?;
    restore_after_a_change(cloud, &guest)?;
    ctl(cloud, "start vm --wait")?;
    opens(&guest.next_boot()?)
}
