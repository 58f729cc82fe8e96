//! The entries of the audit log.

use nube_proto::v1::Event;

use crate::text::{capitalized, or_dash, time};
use crate::view::{Fields, Value, View};

/// Returns the resource's name, or its id if it has none.
pub fn name(event: &Event) -> &str {
    match event.resource_name.as_str() {
        "" => &event.resource_id,
        name => name,
    }
}

/// Turns an action's code into words, such as `ssh_key.import` into `SSH key: import`.
fn action(code: &str) -> String {
    let words = code
        .replace(".state", ".state changed")
        .replace("principal", "member")
        .replace("ssh", "SSH");
    let words = words.replace("instance.", "server.");
    capitalized(&words.replace('_', " ").replace('.', ": "))
}

impl View for Event {
    const NONE: &str = "no events";

    fn columns(&self, _: u64) -> Fields {
        // The console's filter needs the exact actor, so it stays visible.
        let actor = match self.actor.starts_with("agent/") {
            true => Value::from(&self.actor).brief("Host").detail(&self.actor),
            false => Value::from(&self.actor).detail(&self.source),
        };
        let action = Value::from(&self.action).brief(action(&self.action));
        let about = Value::from(or_dash(name(self))).detail(&self.detail);
        Fields::new("TIME", time(self.time_ms))
            .with("ACTOR", actor)
            .with("ACTION", action)
            .with("ABOUT|Resource", about)
            .with("-DETAIL", &self.detail)
            .with("+ID", &self.id)
            .with("+SOURCE", or_dash(&self.source))
            .with("+PROJECT", or_dash(&self.project_id))
            .with("+REQUEST", or_dash(&self.request_id))
    }

    fn summary(&self) -> Value {
        let colon = if self.detail.is_empty() { "" } else { ": " };
        format!("{} by {}{colon}{}", self.action, self.actor, self.detail).into()
    }
}
