//! Tests of what is reported about guests that hang or keep failing, in simulated time.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;
use futures::stream::BoxStream;

use super::*;
use crate::driver::Recovered;
use crate::error::DriverError;
use crate::guest::ImageFiles;
use crate::host::process::Run;
use crate::sandbox::console::Console;
use crate::sandbox::watch::GuestEnded;

/// By the number of the attempt. `None` never answers.
type Answers = fn(u32) -> Option<Result<KeysInstalled, String>>;

struct Scripted(AtomicU32, Answers);

impl Driver for Scripted {
    async fn install_keys(&self, _: &GuestSpec) -> Result<KeysInstalled, String> {
        let answer = (self.1)(self.0.fetch_add(1, Ordering::SeqCst));
        match answer {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }
    fn name(&self) -> &'static str {
        "scripted"
    }
    async fn recover(&self) -> Result<(Vec<Recovered>, Vec<String>), DriverError> {
        Ok((vec![], vec![]))
    }
    async fn prepare(&self, spec: &GuestSpec, _: &ImageFiles) -> Result<(), DriverError> {
        Err(DriverError::Absent(spec.instance))
    }
    async fn start(&self, id: InstanceId) -> Result<Run, DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn power_button(&self, id: InstanceId) -> Result<(), DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn power_cut(&self, id: InstanceId) -> Result<(), DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn remove(&self, id: InstanceId) -> Result<(), DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn connect(&self, id: InstanceId, _: u16) -> Result<tokio::net::TcpStream, DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn serial_log(&self, id: InstanceId, _: u64) -> Result<Vec<u8>, DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn follow_log(
        &self,
        id: InstanceId,
        _: u64,
    ) -> Result<BoxStream<'static, Bytes>, DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn console(&self, id: InstanceId) -> Result<Console, DriverError> {
        Err(DriverError::Absent(id))
    }
    fn ended(&self) -> mpsc::Receiver<GuestEnded> {
        mpsc::channel(1).1
    }
}

/// Returns each result of an update, and the number of its attempts.
async fn results(answers: Answers) -> (Vec<String>, u32) {
    let driver = Arc::new(Scripted(AtomicU32::new(0), answers));
    let spec = Arc::new(crate::reconciler::plan::test::spec(InstanceId(1), 1));
    let (sender, mut result) = watch::channel(None);
    tokio::spawn(install(Arc::clone(&driver), spec, sender, Arc::default()));
    let mut all: Vec<String> = Vec::new();
    while result.changed().await.is_ok() {
        all.extend(result.borrow_and_update().clone());
    }
    (all, driver.0.load(Ordering::SeqCst))
}

#[tokio::test(start_paused = true)]
async fn a_hung_guest_is_reported_once_and_updated_when_it_recovers() {
    let (all, attempts) = results(|n| (n == 3).then_some(Ok(KeysInstalled::Finally))).await;
    assert_eq!(all, ["the guest did not answer in time", ""]);
    assert_eq!(attempts, 4);
}

#[tokio::test(start_paused = true)]
async fn a_guest_that_varies_its_errors_gets_five_escaped_reports() {
    let (all, attempts) = results(|n| match n {
        0..50 => Some(Err(format!("{n}\n"))),
        _ => Some(Ok(KeysInstalled::Finally)),
    })
    .await;
    assert_eq!(all, ["0\\n", "1\\n", "2\\n", "3\\n", "4\\n", ""]);
    assert_eq!(attempts, 51);
}

#[tokio::test(start_paused = true)]
async fn a_cloud_init_that_never_finishes_is_not_followed_forever() {
    let (all, attempts) = results(|_| Some(Ok(KeysInstalled::ForNow))).await;
    assert_eq!(all, [""]);
    assert!((140..=151).contains(&attempts), "{attempts}");
}
