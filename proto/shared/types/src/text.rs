//! Decodes the text files that users write: keys, tokens, certificates, user-data and
//! configuration. Windows tools add a byte order mark, use UTF-16, and end lines with CRLF.

use std::io;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not text in UTF-8 or UTF-16; save the file as UTF-8")]
pub struct NotText;

impl From<NotText> for io::Error {
    fn from(error: NotText) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// The text without byte order mark and with `\n` line ends.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = decode_only(bytes)?.replace("\r\n", "\n");
    // Classic Mac OS ends lines with CR alone.
    Ok(match text.contains('\n') {
        true => text,
        false => text.replace('\r', "\n"),
    })
}

/// As [`decode`], but line ends stay as they are.
pub fn decode_only(bytes: &[u8]) -> Result<String, NotText> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, []) = bytes.as_chunks::<2>() else {
            return Err(NotText);
        };
        let characters = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)));
        characters
            .collect::<Result<String, _>>()
            .map_err(|_| NotText)
    };
    let text = match bytes {
        // Without a mark, two ASCII characters give UTF-16 away.
        [0xff, 0xfe, ..] | [1..0x80, 0, 1..0x80, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..0x80, 0, 1..0x80, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ => std::str::from_utf8(bytes).map_err(|_| NotText)?.to_owned(),
    };
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// The trimmed lines that are neither blank nor `#` comments, with their numbers from 1.
pub fn content_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    // Concatenated files have a byte order mark each.
    let is_blank = |letter: char| letter.is_whitespace() || letter == '\u{feff}';
    let lines = (1..).zip(text.lines().map(move |line| line.trim_matches(is_blank)));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

/// The content of a file that holds one token. `None` if it has no line or several.
pub fn only_line(text: &str) -> Option<&str> {
    let mut lines = content_lines(text);
    let (_, line) = lines.next()?;
    lines.next().is_none().then_some(line)
}

/// Escapes control characters, and characters that change the reading direction.
pub fn escape(text: &str) -> String {
    let hostile = |c: char| {
        c.is_control()
            || matches!(c, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if hostile(c) {
            out.extend(c.escape_default());
        } else {
            out.push(c);
        }
    }
    out
}

/// An agent's reason for a stop that only the guest asked for. The state machine compares it.
pub const POWERED_OFF: &str = "the guest switched itself off";

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn every_way_to_save_a_text_gives_the_same() {
        let text = "# key\n\n  né \n";
        for saved in [
            text.to_owned(),
            text.replace('\n', "\r\n"),
            text.replace('\n', "\r"),
        ] {
            for mark in ["", "\u{feff}"] {
                let saved = format!("{mark}{saved}");
                let little = saved.encode_utf16().flat_map(u16::to_le_bytes).collect();
                let big = saved.encode_utf16().flat_map(u16::to_be_bytes).collect();
                for bytes in [saved.clone().into_bytes(), little, big] {
                    assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
                }
            }
        }
        assert_eq!(only_line(text), Some("né"));
        assert_eq!(only_line("a\nb"), None);
        for bytes in [&b"\x1f\x8b\x08"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8"] {
            assert_eq!(decode(bytes), Err(NotText));
        }
    }
}
