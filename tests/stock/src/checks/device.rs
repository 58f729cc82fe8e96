//! Two projects take turns at a PCI device. An NVMe disk stands in for a GPU.

use anyhow::{Result, ensure};

use crate::host::Host;

const ADDRESS: &str = "0000:01:00.0";
const PROJECTS: [&str; 2] = ["physics", "biology"];
const READ: &str = "dd if=/dev/nvme0n1 iflag=direct bs=4096 count=1 | head -n 1";

fn in_guest(project: &str, script: &str) -> String {
    format!("cloudctl --project {project} exec trainer -- sh -ec '{script}'")
}

/// Offers the disk while the host's driver has it. It becomes usable once `vfio-pci` takes it.
pub fn is_offered(host: &mut Host) -> Result<()> {
    host.wait_for(&format!("cloudctl node offer h1 {ADDRESS} --as disk"))?;
    host.wait_for("(cloudctl doctor || true) 2>&1 | grep 'driver `nvme`'")?;
    // The last three lines are what `driverctl set-override` does.
    host.run(&format!(
        "echo from the host | dd of=/dev/nvme0n1 conv=sync,fsync
         modprobe vfio-pci
         echo vfio-pci > /sys/bus/pci/devices/{ADDRESS}/driver_override
         echo {ADDRESS} > /sys/bus/pci/drivers/nvme/unbind
         echo {ADDRESS} > /sys/bus/pci/drivers_probe
         cloudctl type create g1.micro --vcpus 1 --memory 128M --disk 1G --price 3.6 --device disk --turn 2m"
    ))?;
    for project in PROJECTS {
        host.run(&format!(
            "cloudctl project create {project}
             cloudctl project quota {project} --devices 1
             cloudctl --project {project} image import /var/cache/nube/images/micro"
        ))?;
    }
    Ok(())
}

fn launch(host: &Host, project: &str) -> Result<String> {
    host.run(&format!(
        "cloudctl --project {project} launch micro --name trainer --type g1.micro --wait none"
    ))
}

fn expect_text(host: &Host, project: &str, expected: &str) -> Result<()> {
    let text = host.wait_for(&in_guest(project, &format!("test -b /dev/nvme0n1; {READ}")))?;
    ensure!(text == expected, "{project} reads {text:?}");
    Ok(())
}

pub fn two_projects_take_turns(host: &mut Host) -> Result<()> {
    let [first, second] = PROJECTS;
    launch(host, first)?;
    expect_text(host, first, "from the host")?;
    host.run(&in_guest(
        first,
        "dmesg | grep \"Hypervisor detected: KVM\"",
    ))?;
    host.run(&in_guest(
        first,
        "echo from physics | dd of=/dev/nvme0n1 conv=sync,fsync",
    ))?;
    let refusal = host
        .try_run(&format!("cloudctl --project {first} sleep trainer"))?
        .text();
    ensure!(refusal.contains("cannot sleep"), "{refusal}");

    launch(host, second)?;
    host.run(&format!(
        "cloudctl --project {second} show trainer | grep 'waits for 1 `disk`'"
    ))?;
    expect_text(host, second, "from physics")?;
    host.run(&format!(
        "cloudctl --project {first} show trainer | grep 'end of its turn'"
    ))?;
    host.run(&in_guest(
        second,
        "echo from biology | dd of=/dev/nvme0n1 conv=sync,fsync",
    ))?;

    host.run(&format!(
        "cloudctl --project {second} stop trainer; cloudctl --project {first} start trainer"
    ))?;
    expect_text(host, first, "from biology")?;
    for project in PROJECTS {
        host.run(&format!("cloudctl --project {project} bill verify"))?;
    }
    Ok(())
}
