//! Lists of checksums: the manifest of an OVF package (`.mf`), with lines of
//! `SHA256(disk.vmdk)= 0123…`, and the files that vendors publish beside their images.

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

/// The checksum of one file in a vendor's list: a line as BSD or GNU tools write it, or a digest
/// alone. Other lines, such as those of a signature, are skipped.
pub fn find(text: &[u8], file: &str) -> Option<Checksum> {
    let text = String::from_utf8_lossy(text);
    let text = text.trim_start_matches('\u{feff}').trim();
    // A GNU line is `DIGEST *NAME`. A text that is only a digest applies to the wanted file.
    let parse_gnu = |line: &str| {
        let (digest, name) = line
            .split_once([' ', '\t'])
            .or((line == text).then_some((line, file)))?;
        let name = name.trim_start_matches([' ', '\t', '*']);
        Some((digest.to_owned(), name.trim_start_matches("./").to_owned()))
    };
    text.lines().map(str::trim).find_map(|line| {
        let (digest, name) = parse(line)
            .map(|parsed| (parsed.digest, parsed.file))
            .or_else(|| parse_gnu(line))?;
        // The number of hexadecimal digits gives the algorithm.
        let algorithm = match digest.len() {
            64 => Algorithm::Sha256,
            128 => Algorithm::Sha512,
            _ => return None,
        };
        let is_digest = digest.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_digest && name == file).then(|| Checksum {
            algorithm,
            file: name,
            digest: digest.to_ascii_lowercase(),
        })
    })
}

/// Parses a line of the form `SHA256(FILE)= DIGEST`.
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

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn each_vendor_s_format_gives_the_file_s_digest() {
        let (own, other) = ("ab".repeat(32), "cd".repeat(32));
        for text in [
            format!("{other}  a.img.manifest\n{own}  a.img\n"),
            format!("{other} *b.img\r\n{} *a.img\r\n", own.to_uppercase()),
            format!(
                "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n# a.img: 9 bytes\nSHA256 (a.img) = {own}\n"
            ),
            format!("{own}\n"),
        ] {
            let found = find(text.as_bytes(), "a.img").expect(&text);
            assert_eq!((found.algorithm, &found.digest), (Algorithm::Sha256, &own));
        }
        for text in [
            format!("{own}  b.img"),
            format!("{own}\n{other}"),
            "<html>".to_owned(),
        ] {
            assert_eq!(find(text.as_bytes(), "a.img"), None, "{text}");
        }
    }
}
