//! Identifies SSH public keys in `authorized_keys` files, where they may have other options and
//! comments.

/// Includes at least 40 bytes of the key itself with every algorithm, and bounds RSA keys.
const MARKER_CHARS: usize = 128;

/// The start of the base64 text of an OpenSSH line. Never empty for a valid key.
pub fn marker(line: &str) -> &str {
    let text = line.split(' ').nth(1).unwrap_or(line);
    text.get(..MARKER_CHARS).unwrap_or(text)
}
