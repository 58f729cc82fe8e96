//! Measures what the running instances use, from the host's side, and stores the samples.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use nube_proto::v1::{MetricsSample, NodeSpeed};
use nube_types::InstanceId;
use tokio::sync::OwnedMutexGuard;

use super::{LocalDriver, Slot};
use crate::driver::{Counters, DriverError};
use crate::error::fault;
use crate::guest::GuestSpec;
use crate::host::{blocking, lock, speed};
use crate::network::tenant::tap_name;
use crate::sandbox::usage::UsageFile;

/// QEMU answers within milliseconds, unless its disk is stuck.
const ANSWER_MAX: Duration = Duration::from_millis(500);
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// In `/proc/net/dev`, this many counters lie between the bytes received and the bytes sent.
const COLUMNS_BEFORE_SENT: usize = 7;

/// Parses `/proc/net/dev` into the bytes that each device has sent and received.
fn traffic(text: &str) -> impl Iterator<Item = (String, [u64; 2])> {
    text.lines().filter_map(|line| {
        let (name, numbers) = line.split_once(':')?;
        let mut numbers = numbers.split_whitespace().map(|number| number.parse().ok());
        let received = numbers.next()??;
        let sent = numbers.nth(COLUMNS_BEFORE_SENT)??;
        Some((name.trim().to_owned(), [sent, received]))
    })
}

impl LocalDriver {
    pub(super) async fn measure_host(&self) -> Result<NodeSpeed, DriverError> {
        let data_dir = self.host.config.instances_dir.with_file_name("");
        let measured = blocking(move || speed::measure(&data_dir)).await;
        measured.map_err(fault("measure the host"))
    }

    pub(super) async fn measure(&self) -> BTreeMap<InstanceId, Counters> {
        let present = self.host.guests.watch().borrow().clone();
        let networks: BTreeSet<_> = present
            .values()
            .map(|guest| guest.port.network_number)
            .collect();
        let mut traffic_by_device = BTreeMap::new();
        // Each network has its own namespace, whose devices include the guests' taps.
        for number in networks {
            let read = || std::fs::read_to_string("/proc/thread-self/net/dev");
            match self.host.networks.namespace(number).run(read).await {
                Ok(text) => traffic_by_device.extend(traffic(&text)),
                Err(error) => tracing::debug!(number, %error, "cannot measure a network"),
            }
        }
        let measure = async |spec: &GuestSpec| {
            let measured = self.measure_one(spec).await.inspect_err(|error| {
                tracing::debug!(instance = %spec.instance, %error, "cannot measure an instance");
            });
            let counters = Counters {
                // What the host's end sends, the guest receives.
                network_bytes: traffic_by_device.get(&tap_name(spec.instance)).copied(),
                ..measured.ok()??
            };
            Some((spec.instance, counters))
        };
        let measurements = futures::future::join_all(
            present
                .values()
                .map(|guest| measure(guest))
                .collect::<Vec<_>>(),
        );
        measurements.await.into_iter().flatten().collect()
    }

    pub(super) fn usage_file(&self, instance: InstanceId) -> UsageFile {
        UsageFile::in_directory(self.host.directory(instance).path())
    }

    /// Skips the sample if the instance has ended or become busy since it was measured.
    pub(super) async fn store_sample(
        &self,
        instance: InstanceId,
        sample: MetricsSample,
    ) -> io::Result<()> {
        // The lock keeps the file from being created in a directory that is being removed.
        let writer = match self.try_slot(instance) {
            Some(slot) if slot.running().is_some() => self.usage_file(instance).writer()?,
            _ => return Ok(()),
        };
        blocking(move || writer.add(&sample)).await
    }

    /// Locks the instance, unless it is unknown or busy.
    fn try_slot(&self, instance: InstanceId) -> Option<OwnedMutexGuard<Slot>> {
        let slot = Arc::clone(lock(&self.slots).get(&instance)?);
        slot.try_lock_owned().ok()
    }

    /// Returns `None` unless the instance is running and unlocked.
    async fn measure_one(&self, spec: &GuestSpec) -> io::Result<Option<Counters>> {
        let slot = self.try_slot(spec.instance);
        let Some(live) = slot.as_ref().and_then(|slot| slot.running()) else {
            return Ok(None);
        };
        let gauges = self.host.cgroups.gauges(&spec.instance.hex());
        let usage = gauges
            .ok_or_else(|| io::Error::other("no cgroup"))?
            .read()?;
        let runtime = self.runtime(spec);
        let disk_bytes = tokio::time::timeout(ANSWER_MAX, runtime.disk_traffic(live)).await;
        let working_set = usage
            .memory_bytes
            .saturating_sub(usage.memory.inactive_file);
        Ok(Some(Counters {
            cpu: usage.user + usage.system,
            // The cgroup also holds QEMU or the container shim.
            memory_bytes: working_set.min(spec.memory_mib << 20),
            disk_used_bytes: match spec.root_volume {
                // RBD does not track it without its exclusive lock.
                Some(id) if self.host.ceph().has_daemon(id) => 0,
                _ => runtime.disk_file(spec).metadata()?.blocks() * BLOCK_BYTES,
            },
            disk_bytes: disk_bytes.ok().flatten(),
            network_bytes: None,
        }))
    }
}

#[cfg(test)]
mod test {
    #[test]
    fn the_kernels_table_is_read_as_sent_and_received() {
        let text = "Inter-|   Receive   |  Transmit\n face |bytes    packets errs|bytes\n\
            t0a1b2c3d4e5f60:1200 10 0 0 0 0 0 0 3400 20 0 0 0 0 0 0\n";
        let all: Vec<_> = super::traffic(text).collect();
        assert_eq!(all, [("t0a1b2c3d4e5f60".to_owned(), [3400, 1200])]);
    }
}
