//! The progress of an operation in words.

use nube_proto::v1::{Operation, OperationState, OperationStep};

use crate::text::{amount_mib, enum_word, or_dash};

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
