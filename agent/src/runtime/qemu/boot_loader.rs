//! Finds out whether a VM has left its firmware and boot loader, from the registers of its first
//! vCPU and from its text screen. The guest controls both, so the result is only advice.

use serde_json::json;

use crate::sandbox::qmp::{self, Qmp};

/// The physical address and the size of the VGA text screen.
const SCREEN_AT: u32 = 0xb8000;
const COLUMNS: usize = 80;
const ROWS: usize = 25;
/// The bit of `CR0` that enables paging.
const PAGING: u64 = 1 << 31;
/// The bit of `EFER` that is set in 64-bit mode.
const LONG_MODE: u64 = 1 << 10;

async fn monitor(control: &Qmp, command: &str) -> Result<String, qmp::Error> {
    let arguments = json!({ "command-line": command });
    let text = control
        .execute("human-monitor-command", arguments, None)
        .await?;
    Ok(text.as_str().unwrap_or_default().to_owned())
}

/// Returns the last line on the screen, which may be empty, or `None` if a kernel is running.
pub async fn screen(control: &Qmp) -> Result<Option<String>, qmp::Error> {
    if has_kernel(&monitor(control, "info registers").await?) {
        return Ok(None);
    }
    let dump = format!("xp /{}hx {SCREEN_AT}", COLUMNS * ROWS);
    Ok(Some(last_line(&monitor(control, &dump).await?)))
}

/// Whether the output of `info registers` shows a running kernel. A BIOS and its boot loaders run
/// without paging. UEFI runs privileged and below 4 GiB, where a 64-bit system has only its
/// programs.
fn has_kernel(registers: &str) -> bool {
    let value = |name: &str| {
        let mut words = registers.split_whitespace();
        let digits = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        digits
            .and_then(|digits| u64::from_str_radix(digits, 16).ok())
            .unwrap_or(0)
    };
    let is_64bit = value("EFER") & LONG_MODE != 0;
    let is_privileged = value("CPL") == 0;
    let is_below_4_gib = value("RIP") >> 32 == 0;
    let is_uefi = is_64bit && is_privileged && is_below_4_gib;
    value("CR0") & PAGING != 0 && !is_uefi
}

/// Returns the last line with text in a dump of the screen. Each 16-bit word of the dump has a
/// character in its low byte.
fn last_line(dump: &str) -> String {
    let words = dump
        .split_whitespace()
        .filter_map(|word| word.strip_prefix("0x"));
    let character = |word| match u16::from_str_radix(word, 16).map(u16::to_le_bytes) {
        Ok([byte, _]) if byte.is_ascii_graphic() => char::from(byte),
        _ => ' ',
    };
    let characters: Vec<char> = words.map(character).collect();
    let mut lines = characters.chunks(COLUMNS).map(String::from_iter);
    let last = lines.rfind(|line| !line.trim().is_empty());
    last.unwrap_or_default().trim().to_owned()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn firmware_and_kernels_differ_in_their_registers() {
        for (registers, expected) in [
            (
                "EIP=0000b7b9 CPL=0 CR0=00000010 EFER=0000000000000000",
                false,
            ),
            (
                "RIP=000000001ef2c1d1 CPL=0 CR0=80010033 EFER=0000000000000d00",
                false,
            ),
            (
                "RIP=ffffffff81a4b1ab CPL=0 CR0=80050033 EFER=0000000000000d01",
                true,
            ),
            (
                "RIP=0000000000401000 CPL=3 CR0=80050033 EFER=0000000000000d01",
                true,
            ),
            (
                "EIP=c1040000 CPL=0 CR0=80050033 EFER=0000000000000800",
                true,
            ),
        ] {
            assert_eq!(has_kernel(registers), expected, "{registers}");
        }
    }

    #[test]
    fn the_last_line_with_text_is_found() {
        let screen = format!("{:80}{:80}{:80}", "first", "grub\x1brescue>", "");
        let words = screen.bytes().map(|byte| format!(" 0x07{byte:02x}"));
        let dump = format!("00000000000b8000:{}", String::from_iter(words));
        assert_eq!(last_line(&dump), "grub rescue>");
        assert_eq!(last_line("00000000000b8000: 0xffff 0xffff"), "");
    }
}
