//! The `operation` commands, and the wait for operations that other commands start.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_client::wait::Waiter;
use nube_present::resource::cluster::operation::{is_running, summary};
use nube_present::resource::cluster::operation::{kind, name};
use nube_proto::v1::{
    CancelOperationRequest, GetOperationRequest, ListOperationsRequest, Operation, OperationState,
    OperationStep,
};

use crate::args::parse_seconds;
use crate::commands::App;
use crate::output::progress::{Progress, Track};

/// A step that lasts prints a line this often.
const LINE_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Subcommand)]
pub enum OperationCommand {
    /// List running operations, and those that ended within the last day.
    #[command(visible_alias = "ls")]
    List {
        /// Include all projects. Requires a role in the cluster.
        #[arg(long)]
        all_projects: bool,
    },
    /// Show one operation.
    Show {
        /// The operation's id.
        id: String,
    },
    /// Wait until an operation ends. Fails unless it succeeds.
    Wait {
        /// The operation's id.
        id: String,
        /// Stop waiting after this long, 1 to 86400. The operation continues.
        #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
        wait_timeout: Option<Duration>,
    },
    /// Cancel an operation. The instance of a cancelled move stays on its host.
    Cancel {
        /// The operation's id.
        id: String,
    },
}

// No doc comment: clap would show it instead of the command's help.
#[derive(Debug, Clone, Copy, Default, Args)]
#[group(skip)]
pub struct Wait {
    /// Return as soon as the request is accepted.
    #[arg(long)]
    pub no_wait: bool,
    /// Stop waiting after this long, 1 to 86400. The operation continues.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    pub wait_timeout: Option<Duration>,
}

pub async fn run(app: &App, verb: OperationCommand) -> Result<()> {
    let client = app.client()?;
    let operation = match verb {
        OperationCommand::List { all_projects } => {
            let request = ListOperationsRequest {
                all_projects,
                ..Default::default()
            };
            let mut response = client.all("list operations", request).await?;
            response
                .operations
                .sort_by_key(|operation| operation.created_at_ms);
            return app.output.list(&response, &response.operations);
        }
        OperationCommand::Show { id } => get(&client, &id).await?,
        OperationCommand::Wait { id, wait_timeout } => {
            let mut operations = [get(&client, &id).await?];
            let wait = Wait {
                no_wait: false,
                wait_timeout,
            };
            follow_all(&client, &mut operations, wait).await?;
            let [ended] = operations;
            ended
        }
        OperationCommand::Cancel { id } => {
            let request = CancelOperationRequest {
                request_id: client.request_id(),
                operation: id,
            };
            client.call("cancel operation", request).await?
        }
    };
    app.output.details(&operation)
}

pub async fn get(client: &Client, id: &str) -> Result<Operation> {
    let operation = id.to_owned();
    let request = GetOperationRequest { operation };
    client.call("show operation", request).await
}

/// Updates the operations until all have ended, so that one failure does not hide another.
/// Each has a deadline in the cluster, so the wait ends without a timeout too.
pub async fn follow_all(client: &Client, operations: &mut [Operation], wait: Wait) -> Result<()> {
    if wait.no_wait {
        return Ok(());
    }
    let limit = wait.wait_timeout.unwrap_or(Duration::MAX);
    let progress = Progress::new();
    let mut waiter = Waiter::new(limit);
    let mut reports: Vec<_> = operations
        .iter()
        .map(|operation| Report::new(&progress, operation))
        .collect();
    loop {
        let wait_goes_on = operations.iter().any(is_running);
        for (report, operation) in reports.iter_mut().zip(&*operations) {
            report.observe(operation, wait_goes_on);
        }
        let Some(first) = operations.iter().find(|operation| is_running(operation)) else {
            return outcome(operations);
        };
        if !waiter.again().await {
            let text = format!(
                "{} has not ended after {} s",
                subject(first),
                limit.as_secs()
            );
            let hint = format!("it continues: `cloudctl operation wait {}`", first.id);
            return Err(Error::new(Exit::Unavailable, text).hint(hint));
        }
        for operation in operations
            .iter_mut()
            .filter(|operation| is_running(operation))
        {
            *operation = get(client, &operation.id).await?;
        }
    }
}

/// Shows the progress of one operation.
struct Report<'a> {
    progress: &'a Progress,
    /// Absent while the operation is queued and after its end, so that spinners fit the screen.
    track: Option<Track<'a>>,
    name: String,
    shown: Option<(OperationState, OperationStep)>,
    shown_at: Instant,
}

impl<'a> Report<'a> {
    fn new(progress: &'a Progress, operation: &Operation) -> Self {
        Self {
            progress,
            track: None,
            name: name(operation).to_owned(),
            shown: None,
            shown_at: Instant::now(),
        }
    }

    /// Updates the spinner, and prints a line for a new stage and every `LINE_EVERY`.
    fn observe(&mut self, operation: &Operation, wait_goes_on: bool) {
        let stage = Some((operation.state(), operation.step()));
        let line = progress_line(operation, wait_goes_on);
        let is_active = is_running(operation) && operation.step() != OperationStep::Queued;
        if is_active {
            let track = self
                .track
                .get_or_insert_with(|| self.progress.track(&self.name));
            track.doing(&line);
        } else {
            self.track = None;
        }
        if stage != self.shown || (is_active && self.shown_at.elapsed() >= LINE_EVERY) {
            self.progress.print(&format!("{}: {line}", self.name));
            (self.shown, self.shown_at) = (stage, Instant::now());
        }
    }
}

/// Adds the cause of a failure while the wait goes on. At its end, [`outcome`] lists all causes.
fn progress_line(operation: &Operation, wait_goes_on: bool) -> String {
    match operation.state() {
        OperationState::Failed if wait_goes_on => {
            format!("{}: {}", summary(operation), operation.problem)
        }
        _ => summary(operation),
    }
}

/// Returns one error that lists every operation that did not succeed.
fn outcome(ended: &[Operation]) -> Result<()> {
    let mut failures = ended
        .iter()
        .filter_map(|operation| match operation.state() {
            OperationState::Succeeded => None,
            OperationState::Cancelled => Some(format!("{} was cancelled", subject(operation))),
            _ => Some(format!(
                "{} failed: {}",
                subject(operation),
                operation.problem
            )),
        });
    match failures.next() {
        Some(first) => Err(failures.fold(Error::failed(first), Error::detail)),
        None => Ok(()),
    }
}

fn subject(operation: &Operation) -> String {
    format!("the {} of `{}`", kind(operation), name(operation))
}

#[cfg(test)]
mod test {
    use nube_proto::v1::OperationKind;

    use super::*;

    fn sample(name: &str, state: OperationState) -> Operation {
        Operation {
            kind: OperationKind::Move.into(),
            resource_name: name.into(),
            state: state.into(),
            problem: "no host has room".into(),
            ..Operation::default()
        }
    }

    #[test]
    fn every_operation_that_did_not_succeed_is_reported() {
        let all = [
            sample("web", OperationState::Succeeded),
            sample("db", OperationState::Failed),
            sample("mail", OperationState::Cancelled),
        ];
        assert!(outcome(&all[..1]).is_ok());
        let text = outcome(&all).expect_err("two did not succeed").render();
        assert!(
            text.contains("the move of `db` failed: no host has room"),
            "{text}"
        );
        assert!(text.contains("the move of `mail` was cancelled"), "{text}");
        assert!(!text.contains("web"), "{text}");
    }

    #[test]
    fn a_summary_has_only_what_is_known() {
        let mut operation = sample("web", OperationState::Running);
        operation.set_step(OperationStep::Queued);
        assert_eq!(summary(&operation), "queued");
        operation.set_step(OperationStep::Copying);
        (operation.done_bytes, operation.total_bytes) = (64 << 20, 256 << 20);
        (operation.source_node_name, operation.target_node_name) = ("a".into(), "b".into());
        assert_eq!(summary(&operation), "copying, 64 MiB of 256 MiB, a to b");
        operation.set_state(OperationState::Succeeded);
        assert_eq!(summary(&operation), "succeeded, a to b");
    }

    #[test]
    fn a_failure_is_explained_at_once_while_other_operations_run() {
        let failed = sample("db", OperationState::Failed);
        assert_eq!(progress_line(&failed, true), "failed: no host has room");
        assert_eq!(progress_line(&failed, false), "failed");
    }
}
