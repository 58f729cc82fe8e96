//! Users and service accounts.

use nube_proto::v1::{Principal, RoleBinding};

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
            .with("created", time(self.created_at_ms))
            .with("revision", self.revision)
            .with("roles", bindings(&self.roles).join(" "))
            .with_if(self.roles.is_empty(), "roles", "none: it may do nothing")
    }
}
