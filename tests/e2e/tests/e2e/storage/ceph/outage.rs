//! While Ceph is down, each command has a clear result. What must wait ends when Ceph is back.

use anyhow::{Result, ensure};
use nube_harness::lab::{self, Lab, Plan};
use nube_harness::storage::{device, text};
use nube_harness::{Ceph, Cloudctl};

use super::{PLAN, prepare, ssh};

const CAUSE: &str = "Ceph failed or does not answer";

/// Returns the volume's id.
fn create(lab: &Lab, name: &str) -> Result<String> {
    let create = [
        "volume",
        "create",
        name,
        "--backend",
        "ceph",
        "--size",
        "32MiB",
    ];
    text(&lab.json(&create)?, "id")
}

/// Waits until a volume has this state, and its problem contains this text.
fn await_volume(lab: &Lab, name: &str, state: &str, problem: &str) -> Result<()> {
    lab.until(&format!("{name} becomes {state}"), || {
        let volume = lab.json(&["volume", "show", name])?;
        let has_problem = text(&volume, "problem")?.contains(problem);
        ensure!(volume["state"] == state && has_problem, "{volume:#}");
        Ok(())
    })
}

fn is_billed(lab: &Lab, id: &str) -> Result<bool> {
    let usage = lab.json(&["bill", "usage"])?;
    let mut all = usage["intervals"].as_array().into_iter().flatten();
    Ok(all.any(|interval| interval["resource_id"] == id && interval["end_index"] == "0"))
}

#[test]
#[ignore = "suite storage"]
fn commands_have_clear_results_and_finish_when_ceph_returns() -> Result<()> {
    lab::within(Plan { hosts: 1, ..PLAN }, |lab| {
        let mut ceph = Ceph::start(&lab.scratch().join("ceph"), &Lab::hub_address())?;
        prepare(lab, &ceph)?;
        let lab = &*lab;
        let ctl = |line: &str| lab.ctl(&line.split(' ').collect::<Vec<_>>());
        let old = lab.until("a host offers Ceph", || create(lab, "old"))?;
        create(lab, "used")?;
        ctl("launch micro --name db --volume used --volume old")?;
        let disk = device(lab, "db", "used")?;
        ctl("volume detach old")?;
        assert!(ceph.images()?.contains(&old) && is_billed(lab, &old)?);

        ceph.stop()?;
        let write = format!("echo waited | dd of={disk} conv=notrunc,fsync && touch written");
        ssh(lab, &format!("({write}) </dev/null >/dev/null 2>&1 &"))?;
        ctl("volume delete old --yes")?;
        assert!(!is_billed(lab, &old)?);
        create(lab, "early")?;
        let attach = ["volume", "attach", "early", "db", "--wait-timeout", "600"];
        let refusal = lab.try_ctl(&attach)?.refused(1)?;
        let (_, why) = refusal.split_once("was not attached").unwrap_or_default();
        assert!(why.contains(CAUSE), "{refusal}");
        await_volume(lab, "early", "VOLUME_STATE_AVAILABLE", CAUSE)?;
        create(lab, "late")?;
        ctl("volume attach late db --no-wait")?;
        await_volume(lab, "late", "VOLUME_STATE_ATTACHING", CAUSE)?;
        ssh(lab, "test ! -e written")?;

        ceph.restart()?;
        await_volume(lab, "late", "VOLUME_STATE_ATTACHED", "")?;
        ctl("volume attach early db")?;
        for name in ["early", "late"] {
            device(lab, "db", name)?;
        }
        lab.until("the write ends", || ssh(lab, "test -e written"))?;
        let read = format!("echo 3 >/proc/sys/vm/drop_caches; head -n 1 {disk}");
        assert_eq!(ssh(lab, &read)?, "waited");
        lab.until("the deleted volume's image is removed", || {
            let images = ceph.images()?;
            ensure!(!images.contains(&old), "{images}");
            Ok(())
        })?;
        ctl("delete db --wait")?;
        lab.verify_bill()
    })
}
