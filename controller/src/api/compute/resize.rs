//! Resizes an instance. The committed size holds even if the following call to the host fails: the
//! disk then grows at the next start.

use std::time::Duration;

use futures::StreamExt;
use nube_proto::agent::v1::{GrowTarget, open_stream};
use nube_proto::v1;
use nube_state::compute::instance::resize::{ResizeInstance, disk_beyond};
use nube_state::{Command, Instance, InstanceState, Outcome, State};
use nube_types::limits::DISK_MIB_MAX;
use nube_types::{Mib, ProjectId};
use tonic::Status;

use super::stream;
use crate::api::mutate::{Change, Done, mutate};
use crate::api::resolve;
use crate::auth::Permit;
use crate::context::Context;
use crate::sessions::attach::FromGuest;
use crate::wire::{convert, field, status};

/// QEMU normally responds within milliseconds.
const GROW_MAX: Duration = Duration::from_secs(15);

fn check(request: &v1::ResizeInstanceRequest) -> Result<(), Status> {
    if request.disk_mib > DISK_MIB_MAX {
        let rule = format!("at most {DISK_MIB_MAX}, or 0 to leave it as it is");
        return Err(status::invalid("disk_mib", rule));
    }
    if request.disk_mib == 0 && request.instance_type.is_empty() {
        return Err(status::invalid("disk_mib", "a new disk or a new type"));
    }
    Ok(())
}

fn command(
    state: &State,
    project: ProjectId,
    request: &v1::ResizeInstanceRequest,
) -> Result<ResizeInstance, Status> {
    let names_type = !request.instance_type.is_empty();
    Ok(ResizeInstance {
        project,
        instance: resolve::instance(state, project, &request.instance)?.id,
        instance_type: names_type.then(|| field::type_or_alias(state, &request.instance_type)),
        disk: (request.disk_mib > 0).then_some(Mib(request.disk_mib)),
        keeps_disk: request.keep_disk,
    })
}

/// Runs a resize on one view without committing it.
pub fn preview(
    state: &State,
    project: ProjectId,
    request: &v1::ResizeInstanceRequest,
) -> Result<v1::ResizePreview, Status> {
    check(request)?;
    let command = command(state, project, request)?;
    let id = command.instance;
    let command = Command::ResizeInstance(command);
    crate::placement::lessons::check(state, project, &command)?;
    let after = nube_state::apply::previewed(state, &command);
    let after = after.map_err(|refusal| status::from_refusal(&refusal))?;
    let mut instance = resolve::instance(&after, project, &id.to_string())?.clone();
    instance.take_next_type();

    let price = convert::price_of(state, project, &instance.instance_type, instance.disk);
    let Mib(extra_disk_mib) = disk_beyond(state, &instance.instance_type, instance.disk);
    let quote = convert::quote(state, project);
    let disk_month = quote.monthly(nube_billing::DISK, extra_disk_mib, None);
    let type_month = quote.monthly(&instance.instance_type, 1, None);
    Ok(v1::ResizePreview {
        instance_type: instance.instance_type,
        disk_mib: instance.disk.0,
        price_nanos_per_hour: price.running.0,
        always_nanos_per_hour: price.always.0,
        price_nanos_per_month: type_month.saturating_add(disk_month).0,
        currency: state.prices.currency.clone(),
    })
}

/// Commits the new sizes. Also returns whether the running guest's disk has already grown.
pub async fn resize(
    context: &Context,
    permit: &Permit,
    change: &Change<v1::ResizeInstanceRequest>,
) -> Result<(Done, bool), Status> {
    check(change)?;
    let command =
        |state: &State| command(state, permit.project, change).map(Command::ResizeInstance);
    let done = mutate(context, change, permit, command).await?;
    let instance = match &done.outcome {
        Outcome::Instances(ids) => ids.first().and_then(|id| done.state.instances.get(id)),
        _ => None,
    };
    let running = instance.filter(|instance| instance.state == InstanceState::Running);
    let grown = match running.filter(|_| change.disk_mib > 0) {
        None => false,
        Some(instance) => match grow(context, instance).await {
            Ok(()) => true,
            Err(cause) => {
                tracing::info!(instance = %instance.id, cause = %cause.escape_debug(), "its disk grows at its next start");
                false
            }
        },
    };
    Ok((done, grown))
}

/// Asks the host to grow a running instance's disk. The error is the cause, for the log.
async fn grow(context: &Context, instance: &Instance) -> Result<(), String> {
    let kind = open_stream::Kind::Grow(GrowTarget {
        placement_epoch: instance.epoch.0,
        disk_mib: instance.disk.0,
    });
    let answer = async {
        let mut attached = stream::open(context, instance, kind, 0).await?;
        attached.up.next().await.transpose()
    };
    match tokio::time::timeout(GROW_MAX, answer).await {
        Ok(Ok(Some(FromGuest::Done))) => Ok(()),
        Ok(Ok(Some(FromGuest::Failed(reason)))) => Err(reason),
        Ok(Err(status)) => Err(status.message().to_owned()),
        Ok(Ok(_)) | Err(_) => Err("its host did not answer".to_owned()),
    }
}

#[cfg(test)]
mod test {
    use nube_billing::Subject;
    use nube_state::command::{ChangeInstance, PowerAction};
    use nube_types::{InstanceId, TimestampMs};

    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK, PROJECT};

    const HOUR_MS: u64 = 3_600_000;

    /// What the instance's open runs cost in an hour, long after the minimum time.
    fn hourly_bill(state: &State) -> i64 {
        let amount = |hours: u64| -> i64 {
            let day = TimestampMs(0)..TimestampMs(24 * HOUR_MS);
            let lines = nube_billing::rate(
                state.usage.iter(),
                &state.prices,
                TimestampMs(hours * HOUR_MS),
                day,
            );
            let own = lines
                .iter()
                .filter(|line| matches!(line.subject, Subject::Instance(_) | Subject::Disk(_)));
            own.map(|line| line.amount.0).sum()
        };
        amount(2) - amount(1)
    }

    fn power(
        cluster: &mut ClusterFixture,
        instance: InstanceId,
        action: PowerAction,
        then: InstanceState,
    ) {
        cluster.done(Command::ChangeInstance(ChangeInstance {
            project: PROJECT,
            instance,
            action,
            force: false,
            by_name: false,
        }));
        cluster.seen(instance, then);
    }

    /// Resizes an instance twice, and compares each quote with the hours after it.
    fn assert_quotes(types: [&str; 2], disk_mib: u64, keep_disk: bool) {
        let mut cluster = ClusterFixture::new();
        let id = cluster.launch("web", 1, NETWORK, &[]);
        for (instance_type, disk_mib) in types.into_iter().zip([disk_mib, 0]) {
            let request = v1::ResizeInstanceRequest {
                instance: "web".to_owned(),
                instance_type: instance_type.to_owned(),
                disk_mib,
                keep_disk,
                ..Default::default()
            };
            let quote = preview(&cluster.state, PROJECT, &request).expect("it fits");
            let resize = command(&cluster.state, PROJECT, &request).expect("it exists");
            cluster.done(Command::ResizeInstance(resize));
            power(&mut cluster, id, PowerAction::Stop, InstanceState::Stopped);
            power(&mut cluster, id, PowerAction::Start, InstanceState::Running);
            let running = hourly_bill(&cluster.state);
            power(&mut cluster, id, PowerAction::Stop, InstanceState::Stopped);
            let stopped = hourly_bill(&cluster.state);
            // Each of the two lines is rounded to a nano-unit.
            assert!(
                running.abs_diff(quote.price_nanos_per_hour) <= 2,
                "{running}: {quote:?}"
            );
            assert!(
                stopped.abs_diff(quote.always_nanos_per_hour) <= 2,
                "{stopped}: {quote:?}"
            );
            let Mib(beyond) = disk_beyond(&cluster.state, instance_type, Mib(quote.disk_mib));
            assert_eq!(stopped > 0, beyond > 0);
            power(&mut cluster, id, PowerAction::Start, InstanceState::Running);
        }
    }

    #[test]
    fn an_hours_bill_equals_the_quote_running_and_stopped() {
        let types = ["n1.micro", "n1.small", "n1.medium", "n1.large"];
        for first in types {
            for second in types {
                for (disk_mib, keep_disk) in [(0, false), (0, true), (9_000, false), (9_000, true)]
                {
                    assert_quotes([first, second], disk_mib, keep_disk);
                }
            }
        }
    }
}
