//! Users and service accounts.

use nube_proto::v1::{Invitation, Principal, RoleBinding};

use crate::text::{enum_word, or_dash, role, time};
use crate::view::{Fields, View};

fn kind(principal: &Principal) -> String {
    enum_word(principal.kind().as_str_name(), "PRINCIPAL_KIND")
}

/// Formats roles as `web:member`, with the cluster role first.
fn bindings(roles: &[RoleBinding]) -> Vec<String> {
    let mut sorted: Vec<_> = roles.iter().collect();
    sorted.sort_by_key(|one| (!one.project_id.is_empty(), one.project_name.clone()));
    let text = |one: &RoleBinding| {
        let place = match (one.project_id.as_str(), one.project_name.as_str()) {
            ("", _) => "cluster",
            (id, "") => id,
            (_, name) => name,
        };
        format!("{place}:{}", role(one.role()))
    };
    sorted.into_iter().map(text).collect()
}

impl View for Principal {
    const NONE: &str = "no principals; `cloudctl principal create NAME` makes one";

    fn columns(&self, _: u64) -> Fields {
        Fields::of("NAME", &self.name)
            .with("KIND", kind(self))
            .with("ROLES", or_dash(&bindings(&self.roles).join(" ")))
            .with("+ID", &self.id)
            .with("+CREATED", time(self.created_at_ms))
    }

    fn details(&self) -> Fields {
        Fields::of("name", &self.name)
            .with("id", &self.id)
            .with("kind", kind(self))
            .with("e-mail", &self.email)
            .with("issuer", &self.issuer)
            .with("created", time(self.created_at_ms))
            .with("revision", self.revision)
            .with("roles", bindings(&self.roles).join(" "))
            .with_if(self.roles.is_empty(), "roles", "none: it may do nothing")
    }
}

/// The address of a person, or else the name.
pub fn title(principal: &Principal) -> &str {
    if principal.email.is_empty() {
        &principal.name
    } else {
        &principal.email
    }
}

/// A principal with its role in one scope.
pub struct Member<'a>(pub &'a Principal, pub &'a RoleBinding);

impl<'a> Member<'a> {
    /// Those of a project, or for an empty id those of the cluster.
    pub fn all(principals: &'a [Principal], project_id: &str) -> Vec<Self> {
        let bound = principals.iter().filter_map(|it| {
            Some(Self(
                it,
                it.roles.iter().find(|it| it.project_id == project_id)?,
            ))
        });
        let mut all = Vec::from_iter(bound);
        all.sort_by_key(|it| title(it.0));
        all
    }
}

impl View for Member<'_> {
    const NONE: &'static str = "no members; `cloudctl invite EMAIL` adds one";

    fn columns(&self, _: u64) -> Fields {
        let login = match self.0 {
            it if it.asleep => "not confirmed since the restore",
            it if !it.issuer.is_empty() => "identity provider",
            it if it.totp => "password and one-time code",
            it if it.email.is_empty() => "access key",
            _ => "password",
        };
        Fields::of("MEMBER", title(self.0))
            .with("ROLE", role(self.1.role()))
            .with("LOGIN", login)
            .with("*NAME|Name in the audit log", &self.0.name)
    }
}

impl View for Invitation {
    const NONE: &str = "no open invitations";

    fn columns(&self, _: u64) -> Fields {
        let scope = if self.project_name.is_empty() {
            "cluster "
        } else {
            ""
        };
        Fields::of(
            "INVITED",
            if self.email.is_empty() {
                &self.id
            } else {
                &self.email
            },
        )
        .with("ROLE", format!("{scope}{}", role(self.role())))
        .with("EXPIRES", time(self.expires_at_ms))
    }
}
