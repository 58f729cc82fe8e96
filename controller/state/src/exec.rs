//! Commands that people run in containers. The state keeps nothing of them but an event:
//! who ran which program is in the audit before it begins.

use minicbor::{Decode, Encode};
use nube_types::{InstanceId, ProjectId};

use crate::event::Note;
use crate::instance::{DesiredState, Instance};
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NoteExec {
    /// Owner; another project's instance is absent.
    #[n(0)]
    pub project: ProjectId,
    /// The container.
    #[n(1)]
    pub instance: InstanceId,
    /// The program without its arguments: everybody in the project reads the audit, and
    /// arguments may hold passwords.
    #[n(2)]
    pub program: String,
}

pub(crate) fn check(state: &mut State, command: &NoteExec) -> Result<Outcome, Refusal> {
    let instance = resource::owned::<Instance>(state, command.project, &command.instance)?;
    if instance.desired == DesiredState::Deleted {
        return Err(resource::absent::<Instance>(&command.instance));
    }
    Ok(Outcome::Done)
}

pub(crate) fn note(state: &State, command: &NoteExec) -> Note {
    Note::of_instance("instance.exec", state, command.project, command.instance)
        .saying(&command.program)
}
