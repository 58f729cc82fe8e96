//! The history of an instance's resource usage, in a file of bounded size in its directory.
//!
//! The file has a ring of buckets for each period. A bucket sums the measurements of one step, and
//! its position follows from its time, so the agent keeps nothing in memory. The file is never
//! synced. Instead, each bucket has a checksum, and a damaged one counts as empty.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nube_proto::v1::{MetricsPeriod, MetricsSample};

/// No period may have more steps. This is part of the file's format.
const RING_BUCKETS: usize = 360;
/// A bucket is stored as nine little-endian words and their checksum.
const BUCKET_BYTES: usize = 9 * WORD_BYTES + CHECKSUM_BYTES;
const WORD_BYTES: usize = size_of::<u64>();
const CHECKSUM_BYTES: usize = 8;
const FILE_BYTES_MAX: usize = MetricsPeriod::ALL.len() * RING_BUCKETS * BUCKET_BYTES;

/// The measurements of one step.
#[derive(Default)]
struct Bucket {
    newest_ms: u64,
    count: u64,
    sums: [u64; 7],
}

impl Bucket {
    /// Returns `None` if the bucket is unused, is damaged, or belongs to another turn of the ring.
    fn decode(bytes: &[u8], period: MetricsPeriod, step: u64) -> Option<Self> {
        let (content, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        let (words, _) = content.as_chunks::<WORD_BYTES>();
        let [newest_ms, count, sums @ ..] = <[_; 9]>::try_from(words).ok()?.map(u64::from_le_bytes);
        let is_valid = count > 0
            && newest_ms / period.step_ms() == step
            && blake3::hash(content).as_bytes().starts_with(checksum);
        is_valid.then_some(Self {
            newest_ms,
            count,
            sums,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let words = [self.newest_ms, self.count].into_iter().chain(self.sums);
        let mut bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        let hash = blake3::hash(&bytes);
        bytes.extend(&hash.as_bytes()[..CHECKSUM_BYTES]);
        bytes
    }

    fn add(&mut self, sample: &MetricsSample) {
        let values = [
            sample.cpu_millicores.into(),
            sample.memory_bytes,
            sample.disk_used_bytes,
            sample.disk_read_bytes_per_second,
            sample.disk_write_bytes_per_second,
            sample.network_in_bytes_per_second,
            sample.network_out_bytes_per_second,
        ];
        for (sum, value) in self.sums.iter_mut().zip(values) {
            *sum = sum.saturating_add(value);
        }
        self.count = self.count.saturating_add(1);
        self.newest_ms = sample.time_ms;
    }

    fn average(&self) -> MetricsSample {
        let [cpu, memory, disk, read, written, received, sent] =
            self.sums.map(|sum| sum / self.count);
        MetricsSample {
            time_ms: self.newest_ms,
            cpu_millicores: u32::try_from(cpu).unwrap_or(u32::MAX),
            memory_bytes: memory,
            disk_used_bytes: disk,
            disk_read_bytes_per_second: read,
            disk_write_bytes_per_second: written,
            network_in_bytes_per_second: received,
            network_out_bytes_per_second: sent,
        }
    }
}

/// Returns where the file has the bucket of a step, in bytes.
fn bucket_offset(period: MetricsPeriod, step: u64) -> usize {
    let ring = match period {
        MetricsPeriod::Unspecified | MetricsPeriod::Hour => 0,
        MetricsPeriod::Day => 1,
        MetricsPeriod::Week => 2,
        MetricsPeriod::Month => 3,
    };
    let position = (step % RING_BUCKETS as u64) as usize;
    (ring * RING_BUCKETS + position) * BUCKET_BYTES
}

/// The usage file of one instance. A missing file is an empty history.
#[derive(Debug, Clone)]
pub struct UsageFile {
    path: PathBuf,
}

impl UsageFile {
    pub fn in_directory(directory: &Path) -> Self {
        Self {
            path: directory.join("usage.bin"),
        }
    }

    /// Opens or creates the file, so it must not be called while the directory is being removed.
    pub fn writer(&self) -> io::Result<UsageWriter> {
        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&self.path)?;
        Ok(UsageWriter { file })
    }

    /// Returns the file as it is stored.
    pub fn bytes(&self) -> io::Result<Vec<u8>> {
        let file = match File::open(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            opened => opened?,
        };
        let mut bytes = Vec::with_capacity(FILE_BYTES_MAX);
        file.take(FILE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Returns the samples of the period that ends at `end_ms`, oldest first. A step without
    /// measurements has no sample.
    pub fn samples(&self, period: MetricsPeriod, end_ms: u64) -> io::Result<Vec<MetricsSample>> {
        let bytes = self.bytes()?;
        let first_step = end_ms.saturating_sub(period.span_ms()) / period.step_ms() + 1;
        let last_step = end_ms / period.step_ms();
        let samples = (first_step..=last_step).filter_map(|step| {
            let offset = bucket_offset(period, step);
            let stored = bytes.get(offset..offset + BUCKET_BYTES)?;
            Some(Bucket::decode(stored, period, step)?.average())
        });
        Ok(samples.collect())
    }
}

/// An open usage file. Writing to it is harmless after the instance's removal.
pub struct UsageWriter {
    file: File,
}

impl UsageWriter {
    /// Adds a measurement to every period.
    pub fn add(&self, sample: &MetricsSample) -> io::Result<()> {
        for period in MetricsPeriod::ALL {
            let step = sample.time_ms / period.step_ms();
            let offset = bucket_offset(period, step) as u64;
            let mut stored = [0; BUCKET_BYTES];
            let length = self.file.read_at(&mut stored, offset)?;
            let mut bucket = Bucket::decode(&stored[..length], period, step).unwrap_or_default();
            bucket.add(sample);
            self.file.write_all_at(&bucket.encode(), offset)?;
        }
        Ok(())
    }

    /// Replaces the history with the result of [`UsageFile::bytes`] on another host.
    pub fn replace(&self, bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len().min(FILE_BYTES_MAX);
        self.file.write_all_at(&bytes[..length], 0)?;
        self.file.set_len(length as u64)
    }
}

#[cfg(test)]
mod test {
    use MetricsPeriod::{Day, Hour, Month, Week};
    use nube_types::limits::METRICS_SAMPLES_MAX;

    use super::*;

    /// A step of every period begins at this time.
    const START_MS: u64 = 1_800_000_000_000;

    fn sample(elapsed_ms: u64, load: u64) -> MetricsSample {
        MetricsSample {
            time_ms: START_MS + elapsed_ms,
            cpu_millicores: load as u32,
            memory_bytes: 2 * load,
            disk_used_bytes: 3 * load,
            disk_read_bytes_per_second: 4 * load,
            disk_write_bytes_per_second: 5 * load,
            network_in_bytes_per_second: 6 * load,
            network_out_bytes_per_second: 7 * load,
        }
    }

    /// Opens the file again for each sample, as a restarted agent would.
    fn recorded(samples: &[MetricsSample]) -> io::Result<(tempfile::TempDir, UsageFile)> {
        let directory = tempfile::tempdir()?;
        let usage = UsageFile::in_directory(directory.path());
        for sample in samples {
            usage.writer()?.add(sample)?;
        }
        Ok((directory, usage))
    }

    #[test]
    fn a_step_averages_its_measurements_and_has_no_sample_without_any() -> io::Result<()> {
        let measured = [sample(0, 10), sample(10_000, 30), sample(900_000, 80)];
        let (_directory, usage) = recorded(&measured)?;
        let end_ms = START_MS + 1_000_000;
        assert_eq!(usage.samples(Hour, end_ms)?, measured);
        assert_eq!(
            usage.samples(Day, end_ms)?,
            [sample(10_000, 20), sample(900_000, 80)]
        );
        assert_eq!(usage.samples(Week, end_ms)?, [sample(900_000, 40)]);

        let next_week_ms = end_ms + Week.span_ms();
        assert_eq!(usage.samples(Week, next_week_ms)?, []);
        assert_eq!(usage.samples(Month, next_week_ms)?, [sample(900_000, 40)]);
        Ok(())
    }

    #[test]
    fn each_ring_keeps_its_whole_period_and_the_file_stays_bounded() -> io::Result<()> {
        for (period, steps) in [(Hour, 360), (Day, 288), (Week, 336), (Month, 360)] {
            let measured: Vec<_> = (0..800)
                .map(|step| sample(step * period.step_ms(), step))
                .collect();
            let (_directory, usage) = recorded(&measured)?;
            let kept = usage.samples(period, measured[799].time_ms)?;
            assert_eq!(kept, measured[800 - steps..]);
            assert!(kept.len() <= METRICS_SAMPLES_MAX);
            assert!(usage.path.metadata()?.len() <= 115_200);
        }
        Ok(())
    }

    #[test]
    fn damage_loses_only_the_samples_that_it_touches() -> io::Result<()> {
        let (_directory, usage) = recorded(&[sample(0, 10), sample(10_000, 30)])?;
        let end_ms = START_MS + 20_000;
        let mut bytes = usage.bytes()?;
        bytes[2 * WORD_BYTES] ^= 1;
        bytes.pop();
        std::fs::write(&usage.path, bytes)?;
        assert_eq!(usage.samples(Hour, end_ms)?, [sample(10_000, 30)]);
        assert_eq!(usage.samples(Month, end_ms)?, []);

        usage.writer()?.add(&sample(20_000, 5))?;
        assert_eq!(usage.samples(Month, end_ms)?, [sample(20_000, 5)]);

        std::fs::remove_file(&usage.path)?;
        assert_eq!(usage.samples(Hour, end_ms)?, []);
        Ok(())
    }

    #[test]
    fn a_clock_that_was_ahead_does_not_block_later_measurements() -> io::Result<()> {
        let (_directory, usage) = recorded(&[sample(Month.span_ms(), 99), sample(0, 10)])?;
        for period in MetricsPeriod::ALL {
            assert_eq!(usage.samples(period, START_MS)?, [sample(0, 10)]);
        }
        Ok(())
    }
}
