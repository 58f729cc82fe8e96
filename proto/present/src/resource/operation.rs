//! The progress of an operation in words.

use nube_proto::v1::{Operation, OperationState, OperationStep};

use crate::text::{age, amount_mib, enum_word, or_dash, time};
use crate::view::{Fields, Tone, Value, View};

pub fn is_running(one: &Operation) -> bool {
    one.state() == OperationState::Running
}

/// The step of a running operation, or else how it ended.
pub fn stage(one: &Operation) -> String {
    match one.step() {
        step if is_running(one) && step != OperationStep::Unspecified => {
            enum_word(step.as_str_name(), "OPERATION_STEP")
        }
        _ => enum_word(one.state().as_str_name(), "OPERATION_STATE"),
    }
}

pub fn copied(one: &Operation) -> String {
    if !is_running(one) || one.total_bytes == 0 {
        return String::new();
    }
    let (done, total) = (one.done_bytes >> 20, one.total_bytes >> 20);
    format!("{} of {}", amount_mib(done), amount_mib(total))
}

pub fn hosts(one: &Operation) -> String {
    match (one.source_node_name.as_str(), one.target_node_name.as_str()) {
        ("", "") => String::new(),
        (from, "") => format!("from {from}"),
        (from, to) => format!("{} to {to}", or_dash(from)),
    }
}

/// For example `copying, 64 MiB of 256 MiB, node-1 to node-2`.
pub fn summary(one: &Operation) -> String {
    let mut parts = vec![stage(one), copied(one), hosts(one)];
    parts.retain(|part| !part.is_empty());
    parts.join(", ")
}

pub fn name(one: &Operation) -> &str {
    match one.resource_name.as_str() {
        "" => &one.resource_id,
        name => name,
    }
}

pub fn kind(one: &Operation) -> String {
    enum_word(one.kind().as_str_name(), "OPERATION_KIND")
}

fn tone(one: &Operation) -> Tone {
    match one.state() {
        OperationState::Running => Tone::Busy,
        OperationState::Succeeded => Tone::Good,
        OperationState::Failed => Tone::Bad,
        _ => Tone::Neutral,
    }
}

impl View for Operation {
    const NONE: &str = "no operations; moves and backups are listed for a day";

    fn columns(&self, now_ms: u64) -> Fields {
        let state = Value::new(stage(self), tone(self)).detail(&self.problem);
        let age = Value::from(age(self.created_at_ms, now_ms));
        Fields::of("-ID", &self.id)
            .with("KIND", Value::link(kind(self), "operation", &self.id))
            .with("RESOURCE", Value::from(name(self)).detail(&self.project_id))
            .with("STATE", state)
            .with("COPIED", or_dash(&copied(self)))
            .with("HOSTS", or_dash(&hosts(self)))
            .with(">AGE", age.detail(time(self.created_at_ms)))
            .with("+PROBLEM", or_dash(&self.problem))
    }

    fn details(&self) -> Fields {
        let resource = format!("{} ({})", or_dash(&self.resource_name), self.resource_id);
        Fields::of("id", Value::code(&self.id))
            .with("kind", kind(self) + if self.live { ", live" } else { "" })
            .with("resource", resource)
            .with("state", stage(self))
            .with("problem", &self.problem)
            .with("copied", copied(self))
            .with("hosts", hosts(self))
            .with("backup", &self.backup_id)
            .with("created", time(self.created_at_ms))
            .with_if(is_running(self), "deadline", time(self.deadline_ms))
            .with_if(!is_running(self), "ended", time(self.ended_at_ms))
    }

    fn summary(&self) -> Value {
        Value::new(summary(self), tone(self))
    }
}
