//! The access rule of each method, as declared in the API definition (see `caller.proto`). A method
//! that is listed neither there nor here cannot be called.

use nube_proto::{CALLERS, v1};
use nube_state::AccessRole;

use super::{Caller, Denied};
use crate::auth::identity::Role;

/// Who may call a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// No authentication is required.
    Anyone,
    /// Agents or controllers, by the role in their certificate.
    Process(&'static [Role]),
    /// Any authenticated caller. The handler checks further.
    SignedIn,
    /// This role in the call's project, or a greater one.
    Project(AccessRole),
    /// Like [`Self::Project`], but assistants may call it too.
    Assisted(AccessRole, Assisting),
    /// This role in the cluster, or a greater one.
    Cluster(AccessRole),
}

/// Where an assistant may call a method.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Assisting {
    /// In the parent of one of their classes. The handler limits them to those classes.
    InParent,
    /// In the project of one of their students.
    InChild,
}

/// The methods that assistants may call.
const ASSISTED: &[(&str, Assisting)] = &[
    ("/nube.v1.ChildService/ControlChild", Assisting::InParent),
    ("/nube.v1.ChildService/ListChildren", Assisting::InParent),
    ("/nube.v1.ClassService/Collect", Assisting::InParent),
    (
        "/nube.v1.ClassService/DownloadCollection",
        Assisting::InParent,
    ),
    ("/nube.v1.ClassService/GetClass", Assisting::InParent),
    ("/nube.v1.ClassService/HandOut", Assisting::InParent),
    ("/nube.v1.ClassService/WithdrawHandout", Assisting::InParent),
    ("/nube.v1.ImageService/UploadBlob", Assisting::InParent),
    ("/nube.v1.InstanceService/Exec", Assisting::InChild),
    ("/nube.v1.InstanceService/GetInstance", Assisting::InChild),
    ("/nube.v1.InstanceService/ListInstances", Assisting::InChild),
    ("/nube.v1.InstanceService/OpenConsole", Assisting::InChild),
    ("/nube.v1.InstanceService/StartInstance", Assisting::InChild),
    ("/nube.v1.InstanceService/WakeInstance", Assisting::InChild),
    ("/nube.v1.InstanceService/WatchInstance", Assisting::InChild),
    ("/nube.v1.LabService/GetLab", Assisting::InChild),
    ("/nube.v1.LabService/ListLabs", Assisting::InChild),
    ("/nube.v1.VmService/OpenScreen", Assisting::InChild),
];

impl Rule {
    /// Checks the caller's role. The error names the required one.
    pub(super) fn allows(self, caller: &Caller) -> Result<(), Denied> {
        let (held, needed, scope) = match self {
            Self::Anyone | Self::SignedIn => return Ok(()),
            Self::Process(_) => {
                let text = "only agents and controllers call this".to_owned();
                return Err(Denied::Forbidden(text));
            }
            Self::Assisted(..) if caller.assisting.is_some() => return Ok(()),
            Self::Project(needed) | Self::Assisted(needed, _) => {
                (caller.project_role, needed, "the project")
            }
            Self::Cluster(needed) => (caller.cell_role, needed, "the cluster"),
        };
        if held.is_some_and(|role| role >= needed) {
            return Ok(());
        }
        let needed = needed.word();
        let held = held.map_or("none", AccessRole::word);
        let text = format!("this needs role `{needed}` in {scope}; your role there: {held}");
        Err(Denied::Forbidden(text))
    }

    /// Looks up a path such as `/nube.v1.ImageService/GetImage`. Also returns the static path.
    pub fn for_path(path: &str) -> Option<(&'static str, Self)> {
        let row = CALLERS.binary_search_by(|(row, _)| (*row).cmp(path));
        match row {
            Ok(index) => {
                let (static_path, caller) = CALLERS[index];
                let assisted = ASSISTED.iter().find(|(listed, _)| *listed == path);
                let rule = match (caller.into(), assisted) {
                    (Self::Project(needed), Some((_, place))) => Self::Assisted(needed, *place),
                    (rule, _) => rule,
                };
                Some((static_path, rule))
            }
            Err(_) => LIBRARY.iter().find(|(listed, _)| *listed == path).copied(),
        }
    }
}

/// Methods of the standard gRPC services.
const LIBRARY: &[(&str, Rule)] = &[
    ("/grpc.health.v1.Health/Check", Rule::Anyone),
    ("/grpc.health.v1.Health/List", Rule::Anyone),
    ("/grpc.health.v1.Health/Watch", Rule::Anyone),
    (
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        Rule::SignedIn,
    ),
    (
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        Rule::SignedIn,
    ),
];

impl From<v1::Caller> for Rule {
    fn from(caller: v1::Caller) -> Self {
        match caller {
            // The API build fails if a method has no rule.
            v1::Caller::Unspecified => Self::Process(&[]),
            v1::Caller::Anyone => Self::Anyone,
            v1::Caller::SignedIn => Self::SignedIn,
            v1::Caller::ProjectViewer => Self::Project(AccessRole::Viewer),
            v1::Caller::ProjectMember => Self::Project(AccessRole::Member),
            v1::Caller::ProjectAdmin => Self::Project(AccessRole::Admin),
            v1::Caller::CellOperator => Self::Cluster(AccessRole::Operator),
            v1::Caller::CellAdmin => Self::Cluster(AccessRole::Admin),
            v1::Caller::Agent => Self::Process(&[Role::Agent]),
            v1::Caller::Controller => Self::Process(&[Role::Controller]),
            v1::Caller::AgentOrController => Self::Process(&[Role::Agent, Role::Controller]),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn every_assisted_method_exists_and_belongs_to_a_project() {
        for (path, place) in ASSISTED {
            let rule = Rule::for_path(path).map(|(_, rule)| rule);
            assert!(
                matches!(rule, Some(Rule::Assisted(_, listed)) if listed == *place),
                "{path}"
            );
        }
    }
}
