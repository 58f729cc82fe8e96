//! The version that Nube's programs report.

use std::io::Read;
use std::sync::LazyLock;

/// An ELF note's header for a 20-byte `NT_GNU_BUILD_ID`: name length, length, type, name.
const NOTE: &[u8] = b"\x04\0\0\0\x14\0\0\0\x03\0\0\0GNU\0";
/// Linkers put the note right behind the program headers.
const HEAD_BYTES: u64 = 4096;

/// As `0.2.0+3fa94c1e`: the release, and the start of this program's ELF build ID, which
/// tells two builds of one release apart.
pub fn text() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let build = build_id()
            .map(|id| format!("+{id:08x}"))
            .unwrap_or_default();
        format!("{}{build}", env!("CARGO_PKG_VERSION"))
    });
    &TEXT
}

/// The release in a version's text.
pub fn release(text: &str) -> &str {
    text.split_once('+').map_or(text, |(release, _)| release)
}

/// Returns the first four bytes of the running program's build ID.
fn build_id() -> Option<u32> {
    let mut head = Vec::new();
    let program = std::fs::File::open("/proc/self/exe").ok()?;
    program.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    let at = head.windows(NOTE.len()).position(|bytes| bytes == NOTE)?;
    Some(u32::from_be_bytes(*head[at + NOTE.len()..].first_chunk()?))
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::process::capture_text;

    #[test]
    fn the_build_is_the_one_that_readelf_shows() {
        let program = std::env::current_exe().expect("a path");
        let notes = capture_text(std::process::Command::new("readelf").arg("-n").arg(program));
        let (own, build) = text().split_once('+').expect("a build");
        assert!(
            notes
                .expect("notes")
                .contains(&format!("Build ID: {build}"))
        );
        assert_eq!(release(text()), own);
    }
}
