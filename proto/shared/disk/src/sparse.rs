//! Sparse files in POSIX tar archives (GNU's format 1.0, which bsdtar also writes). The content
//! starts with decimal lines: the number of pieces, then each one's offset and length.

use std::ops::Range;

use crate::Refused;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Map {
    /// In ascending order, and inside the file.
    pub ranges: Vec<Range<u64>>,
    /// Where the pieces follow each other in the content.
    pub data_at: u64,
}

impl Map {
    /// `len` is the length of the file with its holes.
    pub fn parse(content: &[u8], len: u64) -> Result<Self, Refused> {
        Self::try_parse(content, len).ok_or(Refused::Archive("the map of a sparse file is damaged"))
    }

    fn try_parse(content: &[u8], len: u64) -> Option<Self> {
        let mut at = 0;
        let mut next_number = || {
            let line = content[at..]
                .split_inclusive(|byte| *byte == b'\n')
                .next()?;
            at += line.len();
            let digits = std::str::from_utf8(line.strip_suffix(b"\n")?).ok()?;
            digits.parse::<u64>().ok()
        };
        let mut ranges = Vec::new();
        let mut end = 0;
        for _ in 0..next_number()? {
            let start = next_number().filter(|start| *start >= end)?;
            end = start
                .checked_add(next_number()?)
                .filter(|end| *end <= len)?;
            if start < end {
                ranges.push(start..end);
            }
        }
        // The map is padded to a whole tar block.
        let data_at = (at as u64).next_multiple_of(512);
        Some(Self { ranges, data_at })
    }
}
