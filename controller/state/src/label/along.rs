//! A command together with labels for its result, so that no resource exists without them.

use minicbor::{Decode, Decoder, Encode, decode};
use nube_types::{Labels, ProjectId};

use super::SetLabels;
use crate::{Command, Kind, Outcome, Refusal, State};

/// The number of [`Command::Labeled`].
const NUMBER: u64 = 116;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Labeled {
    #[n(0)]
    pub project: ProjectId,
    #[cbor(n(1), decode_with = "unlabeled")]
    pub command: Command,
    /// The labels go to the resource of each kind that has the digits of the outcome's ids.
    #[n(2)]
    pub labels: Vec<(Kind, Labels)>,
}

/// Refuses nesting, with which a small entry could overflow the stack.
fn unlabeled<C>(decoder: &mut Decoder<'_>, context: &mut C) -> Result<Command, decode::Error> {
    let mut ahead = decoder.clone();
    ahead.array()?;
    match ahead.u64()? {
        NUMBER => Err(decode::Error::message("a labeled command in another")),
        _ => decoder.decode_with(context),
    }
}

/// Returns the numbers of the ids that an outcome names.
fn id_numbers(outcome: &Outcome) -> Vec<u64> {
    match outcome {
        Outcome::Instances(ids) => ids.iter().map(|id| id.0).collect(),
        Outcome::SshKey(id) => vec![id.0],
        Outcome::Image(id) => vec![id.0],
        Outcome::Network(id) => vec![id.0],
        Outcome::Subnet(id) => vec![id.0],
        Outcome::SecurityGroup(id) => vec![id.0],
        Outcome::Address(id) => vec![id.0],
        Outcome::LoadBalancer(id) => vec![id.0],
        Outcome::Made(digits) => vec![*digits],
        _ => Vec::new(),
    }
}

pub(crate) fn run(state: &mut State, labeled: &Labeled) -> Result<Outcome, Refusal> {
    state.atomically(|state| {
        let outcome = labeled.command.run(state)?;
        let (project, ids) = match &labeled.command {
            Command::CreateProject(new) => (new.id, vec![new.id.0]),
            Command::OnboardProject(onboarding) => {
                (onboarding.project.id, vec![onboarding.project.id.0])
            }
            _ => (labeled.project, id_numbers(&outcome)),
        };
        for id in ids {
            for (kind, labels) in &labeled.labels {
                super::set(state, &SetLabels::adding(project, *kind, id, labels))?;
            }
        }
        Ok(outcome)
    })
}
