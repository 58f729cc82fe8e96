//! Measures clones of a running Debian VM, one and twenty at a time, against a full boot.

use std::time::Instant;

use nube_harness::{Cloud, Size};

use crate::measurement::{Aim, Measurement};

const MANY: u32 = 20;

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.start_with(&[
        "--memory-mib-per-node",
        "16384",
        "--disk-mib-per-node",
        "262144",
        "--vcpus-per-node",
        "8",
    ])?;
    let ctl = |line: &str| cloud.ctl(&line.split(' ').collect::<Vec<_>>());
    ctl("ssh-key generate me")?;
    cloud.import("debian-12")?;
    let launch = "launch debian-12 --type n1.small --wait-timeout 900 --name";
    // The source is not `--cold`, because its clones would inherit that and share no boot snapshot.
    ctl(&format!("{launch} source"))?;
    cloud.ssh("source", &["cloud-init status --wait"])?;
    let [mut boot, mut running, mut login, mut many] = [const { Vec::new() }; 4];
    for _ in 0..if quick { 1 } else { 3 } {
        let begun = Instant::now();
        ctl(&format!("{launch} cold --cold"))?;
        ctl("ssh cold -- true")?;
        boot.push(begun.elapsed().as_secs_f64());
        ctl("delete cold --wait")?;

        let begun = Instant::now();
        ctl("clone source one --wait running")?;
        running.push(begun.elapsed().as_secs_f64());
        ctl("ssh --boot-wait 600 one -- true")?;
        login.push(begun.elapsed().as_secs_f64());
        ctl("delete one --wait")?;

        let begun = Instant::now();
        ctl(&format!(
            "clone source many --count {MANY} --wait-timeout 3600"
        ))?;
        let names: Vec<String> = (1..=MANY).map(|number| format!("many-{number}")).collect();
        for name in &names {
            ctl(&format!("ssh {name} -- true"))?;
        }
        many.push(begun.elapsed().as_secs_f64());
        ctl(&format!("delete --wait {}", names.join(" ")))?;
    }
    let beside = |name: &str, times: &[f64]| Measurement::beside(name, "s", times, "a boot", &boot);
    Ok(vec![
        Measurement::alone("debian-12 clone running", "s", &running)?.aim(Aim::AtMost(2.0)),
        beside("debian-12 clone to a login", &login)?.aim(Aim::AtMost(1.1)),
        beside(&format!("{MANY} clones to a login"), &many)?.aim(Aim::AtMost(3.0)),
    ])
}
