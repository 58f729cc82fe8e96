//! A VM's hardware, and the progress of its boot, in words.

use nube_proto::v1::{BootState, GuestOs, Hardware, Instance};

/// Describes a VM's hardware in one line. The line is empty for a container, and if the controller
/// is older than the field.
pub fn line(hardware: Option<Hardware>) -> String {
    let Some(hardware) = hardware else {
        return String::new();
    };
    let unknown = |_| "devices of a later release".to_owned();
    let devices = hardware
        .devices()
        .map_or_else(unknown, |devices| devices.to_string());
    match hardware.version {
        0 => devices,
        version => format!("version {version}: {devices}"),
    }
}

/// Returns whether the VM runs Windows now. It does not while it runs a rescue system.
pub fn runs_windows(instance: &Instance) -> bool {
    instance.hardware.unwrap_or_default().os() == GuestOs::Windows
        && instance.rescue_image_id.is_empty()
}

/// Returns a note on each thing that is unusual about a VM's devices, with the next step.
pub fn notes(instance: &Instance) -> impl Iterator<Item = String> {
    let name = &instance.name;
    let problem = &instance.cd_problem;
    let is_rescued = !instance.rescue_image_id.is_empty();
    let rescue = is_rescued.then(|| {
        format!(
            "it is in rescue, with its own disk at /dev/vdb; `cloudctl unrescue {name}` ends that"
        )
    });
    let tpm = instance.tpm_failed.then(|| {
        format!("its TPM has failed, but keeps its contents; `cloudctl reboot {name}` restarts it")
    });
    let cd = (!problem.is_empty()).then(|| format!("its host cannot change a CD: {problem}"));
    [rescue, tpm, cd].into_iter().flatten()
}

/// Explains why a VM has not come up. Returns the lines with what is known, and the next step.
pub fn obstacle(instance: &Instance) -> Option<(Vec<String>, String)> {
    let name = &instance.name;
    let hardware = instance.hardware.unwrap_or_default();
    let devices = hardware.devices().unwrap_or_default();
    let change_commands =
        |option| format!("`cloudctl stop {name} --force`, `cloudctl update {name} {option}`");
    let (cause, next_step) = match instance.boot_state() {
        BootState::Unspecified | BootState::Up => return None,
        BootState::NoCloudInit | BootState::NoSsh if runs_windows(instance) => return None,
        BootState::NoBootableDisk if devices.secure_boot.is_on() => (
"its firmware found no bootable disk; with Secure Boot, it refuses unsigned boot loaders".to_owned(),
format!("if the system is not signed: {}", change_commands("--secure-boot off")),
),
BootState::NoBootableDisk => (
            "its firmware found no bootable disk".to_owned(),
            "check the image's boot loader, or import it again with the other --firmware"
                .to_owned(),
        ),
        BootState::Firmware => (
            "it runs the firmware, a boot loader, or a system without paging such as DOS".to_owned(),
            match hardware.version {
                1 => format!(
                    "it may need a display: {}",
                    change_commands("--hardware-version latest")
                ),
                _ => format!("see `cloudctl screen {name}` and `cloudctl console {name}`"),
            },
        ),
        BootState::NoDhcp => (
            format!(
                "its kernel is running, but has sent no DHCP request; it may lack a driver for \
                 its {} disk or its {} network card, or have a static address",
                devices.disk_bus, devices.network_card
            ),
            format!(
                "see `cloudctl logs {name}`; to try other devices: {}",
                change_commands("--disk-bus BUS --network-card CARD")
            ),
        ),
        BootState::NoCloudInit => (
            "it has a network, but no SSH server answers, and there is no sign of cloud-init"
                .to_owned(),
            format!(
                "log in with one of the system's own accounts through `cloudctl console {name}`, \
                 and install or enable cloud-init"
            ),
        ),
        BootState::NoSsh => (
            "it has a network and has read its settings, but no SSH server answers".to_owned(),
            format!("`cloudctl logs {name}` shows whether it is still starting"),
        ),
    };
    let screen = Some(&instance.boot_detail).filter(|line| !line.is_empty());
    let screen = screen.map(|line| format!("last line on its screen: {line}"));
    Some(([cause].into_iter().chain(screen).collect(), next_step))
}

#[cfg(test)]
mod test {
    use nube_types::hardware::Os;

    use super::*;

    fn advice(os: Os, state: BootState) -> String {
        let hardware = nube_types::hardware::Hardware {
            version: 3,
            devices: os.devices(),
        };
        let instance = Instance {
            name: "vm".to_owned(),
            hardware: Some(hardware.into()),
            boot_state: state.into(),
            ..Instance::default()
        };
        let (causes, next) = obstacle(&instance).expect("an obstacle");
        format!("{}; {next}", causes.join("; "))
    }

    #[test]
    fn advice_names_secure_boot_and_claims_no_more_than_is_known() {
        let refused = advice(Os::Windows, BootState::NoBootableDisk);
        assert!(refused.contains("--secure-boot off") && !refused.contains("--firmware"));
        assert!(advice(Os::Other, BootState::NoBootableDisk).contains("--firmware"));
        let dos = advice(Os::Other, BootState::Firmware);
        assert!(dos.contains("cloudctl screen vm") && !dos.contains("stuck"));
    }
}
