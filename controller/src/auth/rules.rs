//! Who may call which method: the contract says it beside each one (`caller.proto`). A
//! method that neither the contract nor this file knows does not exist for anybody.

use nube_proto::{CALLERS, v1};
use nube_state::AccessRole;

use super::{Caller, Denied};
use crate::auth::identity::Role;

/// Who may call a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Everybody, proven or not.
    Anyone,
    /// The cluster's own processes, by the role in their certificate.
    Process(&'static [Role]),
    /// Everybody who is somebody; the handler looks at what.
    SignedIn,
    /// This role in the call's project, or a greater one.
    Project(AccessRole),
    /// This role in the cell, or a greater one.
    Context(AccessRole),
}

impl Rule {
    /// Lets a caller in, or says what is missing.
    pub(super) fn allows(self, caller: &Caller) -> Result<(), Denied> {
        let (has, needed, place) = match self {
            Self::Anyone | Self::SignedIn => return Ok(()),
            Self::Process(_) => {
                let text = "only agents and controllers call this".to_owned();
                return Err(Denied::Forbidden(text));
            }
            Self::Project(needed) => (caller.project_role, needed, "the project"),
            Self::Context(needed) => (caller.cell_role, needed, "the cell"),
        };
        if has.is_some_and(|has| has >= needed) {
            return Ok(());
        }
        let (needed, has) = (needed.word(), has.map_or("none", AccessRole::word));
        let text = format!("this needs role `{needed}` in {place}; your role there: {has}");
        Err(Denied::Forbidden(text))
    }

    /// The rule of a path as `/nube.v1.ImageService/GetImage`, with the path.
    #[must_use]
    pub fn of(path: &str) -> Option<(&'static str, Self)> {
        let row = CALLERS.binary_search_by(|(row, _)| (*row).cmp(path));
        match row {
            Ok(row) => Some((CALLERS[row].0, CALLERS[row].1.into())),
            Err(_) => LIBRARY.iter().find(|(known, _)| *known == path).copied(),
        }
    }
}

/// Methods that are not ours.
const LIBRARY: &[(&str, Rule)] = &[
    ("/grpc.health.v1.Health/Check", Rule::Anyone),
    ("/grpc.health.v1.Health/List", Rule::Anyone),
    ("/grpc.health.v1.Health/Watch", Rule::Anyone),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Rule::Context(AccessRole::Operator),
    ),
];

impl From<v1::Caller> for Rule {
    fn from(caller: v1::Caller) -> Self {
        match caller {
            // The contract does not compile with such a method.
            v1::Caller::Unspecified => Self::Process(&[]),
            v1::Caller::Anyone => Self::Anyone,
            v1::Caller::SignedIn => Self::SignedIn,
            v1::Caller::ProjectViewer => Self::Project(AccessRole::Viewer),
            v1::Caller::ProjectMember => Self::Project(AccessRole::Member),
            v1::Caller::ProjectAdmin => Self::Project(AccessRole::Admin),
            v1::Caller::CellOperator => Self::Context(AccessRole::Operator),
            v1::Caller::CellAdmin => Self::Context(AccessRole::Admin),
            v1::Caller::Agent => Self::Process(&[Role::Agent]),
            v1::Caller::Controller => Self::Process(&[Role::Controller]),
            v1::Caller::AgentOrController => Self::Process(&[Role::Agent, Role::Controller]),
        }
    }
}
