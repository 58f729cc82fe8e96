//! Runs one verb under a concurrency limit and a deadline. Deadlines are far above what a verb
//! takes on a busy host. They only keep a stuck call from blocking its instance for ever.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use nube_types::{ProjectId, Queue};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::driver::Driver;
use crate::error::DriverError;
use crate::image::Images;
use crate::metrics;
use crate::reconciler::instance::{Desire, DesiredInstance, Done, Verb};
use crate::volume::DiskId;

/// Concurrent prepares and starts. Each needs a core for a while, so more delay all of them, and
/// fewer leave cores idle.
const STARTS_MAX: usize = 8;
/// Further ones for projects without any, because a start that hangs keeps its slot for a while.
const STARTS_SPARE: usize = 4;
/// How long a start may go on after a stop. A resumed guest executes during its start.
const UNWANTED_MAX: Duration = Duration::from_secs(10);
const UNWANTED: &str = "it was stopped before it had started";
/// Concurrent stops and removals. They are cheap, and never queue behind starts.
const ENDS_MAX: usize = 32;

/// Concurrency limits. Fetches are bound by the network and have none.
#[derive(Clone)]
pub struct Lanes {
    starts: Queue<Option<ProjectId>>,
    ends: Arc<Semaphore>,
}

impl Lanes {
    pub fn new() -> Self {
        Self {
            starts: Queue::new(STARTS_MAX, STARTS_SPARE),
            ends: Arc::new(Semaphore::new(ENDS_MAX)),
        }
    }
}

/// Runs a verb, with metrics and a tracing span. `unwanted` fires if a start is no longer needed.
pub async fn run<D: Driver, I: Images>(
    driver: Arc<D>,
    images: Arc<I>,
    lanes: Lanes,
    verb: Verb,
    desired: DesiredInstance,
    unwanted: CancellationToken,
) -> Done {
    let name = label(verb);
    let instance = desired.instance;
    let span = tracing::info_span!("verb", verb = name, %instance, result = tracing::field::Empty);
    let begun = Instant::now();
    nube_failpoint::reach("verb-begin");
    let done = perform_in_lane(driver, images, lanes, verb, desired, unwanted);
    let done = done.instrument(span.clone()).await;
    nube_failpoint::reach("verb-end");
    let result = match &done {
        Done::Failed(_) => "failed",
        _ => "done",
    };
    span.record("result", result);
    metrics::events().verb(name, result, begun.elapsed());
    done
}

/// Waits for a permit, and performs the verb within its deadline. It never panics: a driver's bug
/// fails one step of one instance.
async fn perform_in_lane<D: Driver, I: Images>(
    driver: Arc<D>,
    images: Arc<I>,
    lanes: Lanes,
    verb: Verb,
    desired: DesiredInstance,
    unwanted: CancellationToken,
) -> Done {
    let project = match &desired.desire {
        Desire::Running(spec) => spec.project,
        _ => None,
    };
    let _permits = match verb {
        Verb::Fetch => (None, None),
        Verb::Prepare | Verb::Start => {
            match unwanted
                .run_until_cancelled(lanes.starts.take(project))
                .await
            {
                None => return Done::Failed(UNWANTED.to_owned()),
                turn => (turn, None),
            }
        }
        // The semaphore is never closed.
        Verb::PowerButton | Verb::PowerCut | Verb::Remove => {
            (None, lanes.ends.acquire().await.ok())
        }
    };
    let work = async {
        let given_up = async {
            unwanted.cancelled().await;
            tokio::time::sleep(UNWANTED_MAX).await;
        };
        tokio::select! {
            done = perform(&*driver, &*images, verb, &desired) => done,
            () = given_up, if verb == Verb::Start => Err(UNWANTED.to_owned()),
        }
    };
    let work = AssertUnwindSafe(work).catch_unwind();
    let limit = deadline(verb) + time_to_resume(verb, &desired);
    let failure = match tokio::time::timeout(limit, work).await {
        Ok(Ok(Ok(done))) => return done,
        Ok(Ok(Err(reason))) => reason,
        Ok(Err(_panic)) => "the agent has a bug: this step panicked".to_owned(),
        Err(_late) => format!("no answer from the host within {} s", limit.as_secs()),
    };
    if verb == Verb::Start {
        // A half-started process must not survive a start that is reported as failed.
        let cut = cut_within(deadline(Verb::PowerCut), driver.power_cut(desired.instance)).await;
        if let Err(reason) = cut {
            return Done::Failed(format!("{failure}; then {reason}"));
        }
    }
    Done::Failed(failure)
}

async fn perform<D: Driver, I: Images>(
    driver: &D,
    images: &I,
    verb: Verb,
    desired: &DesiredInstance,
) -> Result<Done, String> {
    let id = desired.instance;
    let no_spec = || "the desired state changed before its step began".to_owned();
    match verb {
        Verb::Fetch | Verb::Prepare => {
            let Desire::Running(spec) = &desired.desire else {
                return Err(no_spec());
            };
            let exists = driver.has_disk(DiskId::Own(id, spec.epoch));
            desired.check_disk(exists.map_err(text)?)?;
            // For `Prepare` this returns at once if the files are still cached.
            let files = images
                .ensure(&spec.image)
                .await
                .map_err(|e| e.to_string())?;
            for image in spec.media_images() {
                images.ensure(image).await.map_err(|e| e.to_string())?;
            }
            match verb {
                Verb::Prepare => driver.prepare(spec, &files).await.map_err(text)?,
                // Wait here, because a fetch holds no permit and a delete can abort it.
                _ => {
                    driver
                        .fetch_disk(spec, &files, images)
                        .await
                        .map_err(text)?;
                    driver.await_turn(spec, &files).await;
                }
            }
        }
        Verb::Start => return driver.start(id).await.map(Done::Started).map_err(text),
        Verb::PowerButton => driver.power_button(id).await.map_err(text)?,
        Verb::PowerCut => match driver.power_cut(id).await {
            Ok(()) | Err(DriverError::Absent(_)) => {}
            Err(error) => return Err(text(error)),
        },
        Verb::Remove => driver.remove(id).await.map_err(text)?,
    }
    Ok(Done::Ok)
}

/// Awaits a power cut. An instance that is absent counts as cut.
async fn cut_within(
    deadline: Duration,
    work: impl Future<Output = Result<(), DriverError>>,
) -> Result<(), String> {
    match tokio::time::timeout(deadline, work).await {
        Ok(Ok(()) | Err(DriverError::Absent(_))) => Ok(()),
        Ok(Err(error)) => Err(text(error)),
        Err(_late) => Err("its process could not be ended".to_owned()),
    }
}

fn text(error: DriverError) -> String {
    error.to_string()
}

fn deadline(verb: Verb) -> Duration {
    Duration::from_secs(match verb {
        // A fetch has its own idle timeout, so this is only a backstop.
        Verb::Fetch => 24 * 3600,
        Verb::Prepare | Verb::Start | Verb::PowerCut => 120,
        Verb::PowerButton => 10,
        Verb::Remove => 300,
    })
}

/// Returns the further time of a start that loads a snapshot's memory.
fn time_to_resume(verb: Verb, desired: &DesiredInstance) -> Duration {
    const SLOW_DISK_BYTES_PER_S: u64 = 20 << 20;
    match &desired.desire {
        Desire::Running(spec)
            if verb == Verb::Start
                && let Some(memory) = &spec.saved_memory =>
        {
            Duration::from_secs(memory.file.disk_size_bytes / SLOW_DISK_BYTES_PER_S)
        }
        _ => Duration::ZERO,
    }
}

fn label(verb: Verb) -> &'static str {
    match verb {
        Verb::Fetch => "fetch",
        Verb::Prepare => "prepare",
        Verb::Start => "start",
        Verb::PowerButton => "power_button",
        Verb::PowerCut => "power_cut",
        Verb::Remove => "remove",
    }
}
