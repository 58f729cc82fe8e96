//! VMware's settings file (`.vmx`): lines of `key = "value"`, with keys in any case.

use std::collections::BTreeMap;

use crate::machine::{self, Machine};
use crate::{Refused, architecture};

/// The file of the boot disk, and the VM.
pub fn read(text: &[u8]) -> Result<(String, Machine), Refused> {
    let text = String::from_utf8_lossy(text);
    let lines = text.lines().map(str::trim_start);
    let lines = lines.filter(|line| !line.starts_with('#'));
    let lines = lines.filter_map(|line| line.split_once('='));
    let entry = |(key, value): (&str, &str)| {
        let value = value.trim().trim_matches('"').to_owned();
        (key.trim().to_ascii_lowercase(), value)
    };
    let settings: BTreeMap<String, String> = lines.map(entry).collect();
    let value = |key: &str| settings.get(key).map(String::as_str);
    // Collect the drive and the file of each disk that is not switched off.
    let mut disks: Vec<(&str, &str)> = Vec::new();
    for (key, file) in &settings {
        if let Some(drive) = key.strip_suffix(".filename")
            && file.to_ascii_lowercase().ends_with(".vmdk")
            && !value(&format!("{drive}.present"))
                .is_some_and(|present| present.eq_ignore_ascii_case("false"))
        {
            disks.push((drive, file));
        }
    }
    let order = value("bios.hddorder").and_then(|order| order.split(',').next());
    let boot = disks.iter().find(|(drive, _)| Some(*drive) == order);
    // Without a boot order, the lowest position wins. Between buses the shorter file name does,
    // because the first disk is NAME, and later ones are NAME_1 or NAME-0.
    let rank = |(drive, file): &&(&str, &str)| (position(drive), file.len());
    let disk = boot.or_else(|| disks.iter().min_by_key(rank));
    let no_disk = || Refused::Description("VMX", "names no disk with a file".to_owned());
    let (drive, disk) = disk.ok_or_else(no_disk)?;
    let controller = drive.split(':').next().unwrap_or_default();
    let controller = match controller.trim_end_matches(|character: char| character.is_ascii_digit())
    {
        "scsi" => value(&format!("{controller}.virtualdev")).unwrap_or("buslogic"),
        bus => bus,
    };
    // Find the model of the first network card. VMware allows ten cards.
    let card = (0..10).find_map(|number| {
        let card_setting = |key: &str| value(&format!("ethernet{number}.{key}"));
        let is_present =
            card_setting("present").map(|present| present.eq_ignore_ascii_case("true"));
        // The default depends on the system, and is this one for all 64-bit ones.
        is_present
            .unwrap_or(card_setting("virtualdev").is_some())
            .then(|| card_setting("virtualdev").unwrap_or("e1000"))
    });
    let memory_mib = value("memsize").and_then(|mib| mib.parse::<u64>().ok());
    let os = value("guestos").and_then(architecture::in_text);
    let flag = |key| value(key).map(|word| word.eq_ignore_ascii_case("true"));
    let machine = Machine {
        firmware: value("firmware").and_then(machine::firmware),
        memory_bytes: memory_mib.and_then(|mib| mib.checked_mul(1 << 20)),
        vcpus: value("numvcpus").and_then(|count| count.parse().ok()),
        architecture: os.map(Into::into),
        more_disks: disks.len() - 1,
        disk_controller: Some(controller.to_owned()),
        network_card: card.map(Into::into),
        system: value("guestos").map(Into::into),
        has_local_clock: value("rtc.difffromutc").map(|seconds| seconds != "0"),
        has_secure_boot: flag("uefi.secureboot.enabled"),
        has_tpm: flag("vtpm.present"),
        ..Machine::default()
    };
    Ok(((*disk).to_owned(), machine))
}

/// The controller and unit of a drive such as `scsi0:1`.
fn position(drive: &str) -> [u32; 2] {
    let numbers = drive.trim_start_matches(char::is_alphabetic);
    let (controller, unit) = numbers.split_once(':').unwrap_or_default();
    [controller, unit].map(|number| number.parse().unwrap_or(u32::MAX))
}
