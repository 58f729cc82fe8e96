//! Usage intervals, the ledger's records. Each is one run of an instance, or one period in which an
//! elastic address or storage of one size was held, with the log indexes that opened and closed it.
//! The state machine writes them; `rate` and `verify` read them.
//!
//! Intervals are half-open, and both ends are rounded down to whole seconds before the length is
//! taken. So adjacent runs share no second, and no second between them is lost.

use crate::subject::Subject;
use minicbor::{Decode, Encode};
use nube_types::{ProjectId, TimestampMs};

/// Why a run stopped being billable. The numbers are stored: new reasons are only ever
/// added.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum EndReason {
    /// It was stopped on request.
    #[n(0)]
    Stopped,
    /// It was deleted. The tenant does not pay for the clean-up that follows.
    #[n(1)]
    DeleteRequested,
    /// The host was lost. The run ends at its last heartbeat, not when the loss was detected.
    #[n(2)]
    HostLost,
    /// The guest shut down or failed on its own.
    #[n(3)]
    Failed,
    /// The storage size changed; the next run has the new size.
    #[n(4)]
    Resized,
    /// The next run continues this one.
    #[n(5)]
    Slept,
    #[n(6)]
    Woke,
}

/// One billable run of an instance, or one period in which an address was held.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UsageInterval {
    #[n(0)]
    pub subject: Subject,
    /// The project that pays.
    #[n(1)]
    pub project: ProjectId,
    /// Runs of a subject are numbered from 1, without gaps.
    #[n(2)]
    pub run: u32,
    /// What the price book prices: the instance type's name, `address`, `image`…
    #[n(3)]
    pub resource: String,
    /// Replicated time of the entry that committed the instance as running.
    #[n(4)]
    pub start: TimestampMs,
    /// Log index of that entry.
    #[n(5)]
    pub start_index: u64,
    /// The first instant that is not billed; `None` while the run is open.
    #[n(6)]
    pub end: Option<TimestampMs>,
    /// Log index of the entry that closed the run.
    #[n(7)]
    pub end_index: Option<u64>,
    /// Set together with `end` and `end_index`.
    #[n(8)]
    pub end_reason: Option<EndReason>,
    /// MiB of storage; 1 for subjects that are billed by time alone.
    #[n(9)]
    pub size: u64,
    /// The seconds of the runs that this one continues after a sleep.
    #[n(10)]
    pub earlier_seconds: Option<u64>,
}

impl UsageInterval {
    /// Opens the interval of a run whose start was just committed.
    pub fn open(
        subject: Subject,
        project: ProjectId,
        run: u32,
        resource: &str,
        start: TimestampMs,
        start_index: u64,
    ) -> Self {
        Self {
            subject,
            project,
            run,
            resource: resource.to_owned(),
            start,
            start_index,
            end: None,
            end_index: None,
            end_reason: None,
            size: 1,
            earlier_seconds: None,
        }
    }

    /// Closes the run. An `end` before `start` becomes `start`, so a host that was lost before its
    /// next heartbeat gives an empty run. Returns false and changes nothing if the run is already
    /// closed.
    pub fn close(&mut self, end: TimestampMs, end_index: u64, reason: EndReason) -> bool {
        if self.end.is_some() {
            return false;
        }
        self.end = Some(end.max(self.start));
        self.end_index = Some(end_index);
        self.end_reason = Some(reason);
        true
    }

    pub fn is_open(&self) -> bool {
        self.end.is_none()
    }

    /// The first billed second, since the epoch.
    pub fn start_second(&self) -> u64 {
        self.start.seconds()
    }

    /// The first second that is not billed at the instant `as_of`. A run that is still
    /// open then counts up to that instant.
    pub fn end_second(&self, as_of: TimestampMs) -> u64 {
        let end = self.end.map_or(as_of, |end| end.min(as_of));
        end.seconds().max(self.start_second())
    }

    /// Returns the seconds that the run lacks to reach the minimum charge. Of runs that are
    /// separated only by sleep, the last one owes them for all.
    pub fn short_of(&self, minimum_seconds: u32, as_of: TimestampMs) -> u64 {
        if !self.subject.has_minimum() || self.end_reason == Some(EndReason::Slept) {
            return 0;
        }
        u64::from(minimum_seconds).saturating_sub(self.seconds_since_start(as_of))
    }

    /// Returns the seconds of this run and of the runs that it continues after a sleep.
    pub fn seconds_since_start(&self, as_of: TimestampMs) -> u64 {
        self.seconds(as_of)
            .saturating_add(self.earlier_seconds.unwrap_or(0))
    }

    /// Seconds of use as of an instant, without any minimum charge.
    pub fn seconds(&self, as_of: TimestampMs) -> u64 {
        self.end_second(as_of) - self.start_second()
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_types::InstanceId;

    fn run(start: u64) -> UsageInterval {
        let (instance, project) = (InstanceId(1).into(), ProjectId(2));
        UsageInterval::open(instance, project, 1, "n1.micro", TimestampMs(start), 10)
    }

    #[test]
    fn seconds_are_cut_on_the_whole_second_grid() {
        let mut interval = run(1_900);
        assert_eq!(interval.seconds(TimestampMs(4_100)), 3);
        assert!(interval.close(TimestampMs(3_999), 11, EndReason::Stopped));
        assert_eq!(interval.seconds(TimestampMs(9_000)), 2);
        assert_eq!(
            interval.seconds(TimestampMs(2_000)),
            1,
            "as of a past instant"
        );
        assert_eq!(
            interval.seconds(TimestampMs(0)),
            0,
            "as of before the start"
        );
    }

    #[test]
    fn a_run_closes_once_and_never_before_it_started() {
        let mut interval = run(5_000);
        assert!(interval.close(TimestampMs(1_000), 11, EndReason::HostLost));
        assert_eq!(interval.end, Some(TimestampMs(5_000)));
        assert!(!interval.close(TimestampMs(9_000), 12, EndReason::Stopped));
        assert_eq!(
            (interval.end_index, interval.end_reason),
            (Some(11), Some(EndReason::HostLost))
        );
    }

    #[test]
    fn an_interval_reads_back_as_written() {
        let mut interval = run(5_000);
        for closed in [false, true] {
            if closed {
                assert!(interval.close(TimestampMs(9_000), 11, EndReason::DeleteRequested));
            }
            let bytes = minicbor::to_vec(&interval).expect("a Vec takes every write");
            assert_eq!(minicbor::decode(&bytes).ok(), Some(interval.clone()));
        }
    }
}
