//! One simulated file: its page cache, its bytes on the platter, and what syncs acknowledged.

use std::collections::BTreeSet;
use std::ops::Range;

use super::SECTOR_BYTES;

/// Reads and writes use `cache`; `platter` survives a power cut. `meant` and `promised` are what
/// the two would hold without injected faults. They are separate copies because a sector that is
/// changed in one half carries the damage of its other half along.
#[derive(Debug, Default)]
pub(super) struct Bytes {
    cache: Vec<u8>,
    platter: Vec<u8>,
    meant: Vec<u8>,
    promised: Vec<u8>,
    /// Sectors that were written since the last sync.
    changed: BTreeSet<u64>,
    /// Whether the file was ever damaged. If not, the copies need not be compared.
    suspect: bool,
}

impl Bytes {
    pub(super) fn durable(bytes: &[u8]) -> Self {
        Self {
            cache: bytes.to_vec(),
            platter: bytes.to_vec(),
            meant: bytes.to_vec(),
            promised: bytes.to_vec(),
            ..Self::default()
        }
    }

    pub(super) fn platter(&self) -> &[u8] {
        &self.platter
    }

    pub(super) fn len(&self) -> u64 {
        self.cache.len() as u64
    }

    pub(super) fn read(&self) -> Vec<u8> {
        self.cache.clone()
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        if bytes.is_empty() {
            return;
        }
        let from = offset as usize;
        let to = offset as usize + bytes.len();
        if self.cache.len() < to {
            self.cache.resize(to, 0);
            self.meant.resize(to, 0);
        }
        self.cache[from..to].copy_from_slice(bytes);
        self.meant[from..to].copy_from_slice(bytes);
        let sectors = from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES);
        self.changed.extend(sectors.map(|sector| sector as u64));
    }

    /// Frees the blocks at once: a file that is created again has none of its old bytes.
    pub(super) fn truncate(&mut self) {
        *self = Self::default();
    }

    pub(super) fn changed(&self) -> Vec<u64> {
        self.changed.iter().copied().collect()
    }

    pub(super) fn cached_sector(&self, sector: u64) -> Vec<u8> {
        self.cache[span(sector, self.cache.len())].to_vec()
    }

    /// Puts the changed sectors except those in `spared` on the platter, and acknowledges all of
    /// them.
    pub(super) fn sync(&mut self, spared: &BTreeSet<u64>) {
        let len = self.cache.len();
        self.platter.resize(len, 0);
        self.promised.resize(len, 0);
        for sector in std::mem::take(&mut self.changed) {
            let span = span(sector, len);
            self.promised[span.clone()].copy_from_slice(&self.meant[span.clone()]);
            if spared.contains(&sector) {
                self.suspect = true;
            } else {
                self.platter[span.clone()].copy_from_slice(&self.cache[span]);
            }
        }
    }

    /// A sync failed: the pages count as clean, but nothing was acknowledged.
    pub(super) fn drop_changes(&mut self) {
        self.changed.clear();
    }

    /// A sector of another file is written here by mistake.
    pub(super) fn overwrite(&mut self, sector: u64, bytes: &[u8]) {
        self.suspect = true;
        let from = sector as usize * SECTOR_BYTES;
        for (at, byte) in (from..).zip(bytes) {
            if let Some(place) = self.platter.get_mut(at) {
                *place = *byte;
            }
        }
    }

    /// Flips a bit. Returns false if it is not on the platter, or if its sector will be written
    /// again anyway.
    pub(super) fn flip(&mut self, bit: u64) -> bool {
        let at = (bit / 8) as usize;
        if at >= self.platter.len() || self.changed.contains(&((at / SECTOR_BYTES) as u64)) {
            return false;
        }
        self.suspect = true;
        self.platter[at] ^= 1 << (bit % 8);
        if let Some(byte) = self.cache.get_mut(at) {
            *byte = self.platter[at];
        }
        true
    }

    pub(super) fn drop_cache(&mut self) {
        let len = self.cache.len().min(self.platter.len());
        for sector in 0..len.div_ceil(SECTOR_BYTES) as u64 {
            if !self.changed.contains(&sector) {
                let span = span(sector, len);
                self.cache[span.clone()].copy_from_slice(&self.platter[span]);
            }
        }
    }

    /// Any subset of the changed sectors reaches the platter, and the file may keep its old size.
    pub(super) fn power_cut(&mut self, random: &mut dyn FnMut() -> u64) {
        let changed = std::mem::take(&mut self.changed);
        let grown = self.cache.len() > self.platter.len() && random().is_multiple_of(2);
        if grown {
            self.platter.resize(self.cache.len(), 0);
            self.promised.resize(self.cache.len(), 0);
        }
        // All sectors survive, or none, or each is decided alone: whole batches must occur as well
        // as torn ones.
        let survival = random() % 4;
        for sector in changed {
            let span = span(sector, self.platter.len().min(self.cache.len()));
            let kept = match survival {
                0 => false,
                1 => true,
                _ => random().is_multiple_of(2),
            };
            if kept {
                self.platter[span.clone()].copy_from_slice(&self.cache[span.clone()]);
                self.promised[span.clone()].copy_from_slice(&self.meant[span]);
            }
        }
        self.cache.clone_from(&self.platter);
        self.meant.clone_from(&self.promised);
    }

    /// The ranges in which the platter differs from what was acknowledged.
    pub(super) fn damage(&self) -> Vec<Range<u64>> {
        self.differing(&self.platter)
    }

    fn differing(&self, seen: &[u8]) -> Vec<Range<u64>> {
        let mut ranges: Vec<Range<u64>> = Vec::new();
        if !self.suspect {
            return ranges;
        }
        for (at, (seen, promised)) in (0_u64..).zip(seen.iter().zip(&self.promised)) {
            let rewritten = || self.changed.contains(&(at / SECTOR_BYTES as u64));
            if seen == promised || rewritten() {
                continue;
            }
            match ranges.last_mut() {
                Some(last) if last.end == at => last.end += 1,
                _ => ranges.push(at..at + 1),
            }
        }
        ranges
    }
}

/// Returns the byte range of a sector, limited to a file of `len` bytes.
fn span(sector: u64, len: usize) -> Range<usize> {
    let from = sector as usize * SECTOR_BYTES;
    from.min(len)..(from + SECTOR_BYTES).min(len)
}
