//! The manifest of an OVF package (`.mf`): lines of `SHA256(disk.vmdk)= 0123…`.

use crate::Refused;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Algorithm {
    Sha1,
    Sha256,
    Sha512,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checksum {
    pub algorithm: Algorithm,
    pub file: String,
    /// Lower-case hexadecimal.
    pub digest: String,
}

/// A line that cannot be read is an error: skipping it would skip a check.
pub fn read(text: &[u8]) -> Result<Vec<Checksum>, Refused> {
    let text = String::from_utf8_lossy(text);
    let lines = text.trim_start_matches('\u{feff}').lines().enumerate();
    let lines = lines.map(|(index, line)| (index + 1, line.trim_matches([' ', '\t', '\0'])));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let parsed = lines.map(|(number, line)| parse(line).ok_or(Refused::Manifest(number)));
    parsed.collect()
}

fn parse(line: &str) -> Option<Checksum> {
    let (left, digest) = line.rsplit_once('=')?;
    let (algorithm, file) = left.trim_end().strip_suffix(')')?.split_once('(')?;
    // VirtualBox writes spaces, and OpenSSL 3 writes `SHA2-256`.
    let algorithm = match &*algorithm.trim().to_ascii_uppercase() {
        "SHA1" | "SHA-1" => Algorithm::Sha1,
        "SHA256" | "SHA-256" | "SHA2-256" => Algorithm::Sha256,
        "SHA512" | "SHA-512" | "SHA2-512" => Algorithm::Sha512,
        _ => return None,
    };
    Some(Checksum {
        algorithm,
        file: file.to_owned(),
        digest: digest.trim().to_ascii_lowercase(),
    })
}
