//! An instance's state in words, and its timeline from its events and its placement explanation.

use nube_proto::v1::{
    DesiredState, Event, Instance, InstanceStage, InstanceState, PlacementExplanation, ReasonCode,
    SshKeyState,
};

use crate::placement;
use crate::resource::cluster::event::{actor, is_restart};
use crate::text::{enum_word, escape, mib, time};

/// The API reports a paused VM as running, with a stage of its own.
pub fn is_paused(instance: &Instance) -> bool {
    instance.state() == InstanceState::Running && instance.stage() == InstanceStage::Paused
}

/// Describes the state in one line, with the stage and the desired state where they add something.
pub fn state_line(instance: &Instance) -> String {
    if is_paused(instance) {
        return "paused".to_owned();
    }
    let confirmation = match instance.state() {
        InstanceState::Running if !instance.node_reachable => {
            "; unconfirmed, its host is unreachable"
        }
        _ => "",
    };
    if instance.is_asleep() {
        return format!("asleep{confirmation}");
    }
    let mut line = enum_word(instance.state().as_str_name(), "INSTANCE_STATE");
    let is_starting = matches!(
        instance.state(),
        InstanceState::Pending | InstanceState::Starting
    );
    if is_starting && instance.stage() != InstanceStage::Unspecified {
        let stage = enum_word(instance.stage().as_str_name(), "INSTANCE_STAGE");
        line.push_str(&format!(" (stage {stage})"));
    }
    let desired = enum_word(instance.desired_state().as_str_name(), "DESIRED_STATE");
    if instance.desired_state() != DesiredState::Unspecified && desired != line {
        line.push_str(&format!(", desired {desired}"));
    }
    if instance.state() == InstanceState::Running && instance.stage() == InstanceStage::Continued {
        line.push_str(", instant start");
    }
    line + confirmation
}

pub fn size_line(instance: &Instance) -> String {
    let next = match instance.next_instance_type.as_str() {
        "" => String::new(),
        next => format!("; {next} from its next start on"),
    };
    format!(
        "{}: {} vCPU, {} memory, {} disk{next}",
        instance.instance_type,
        instance.vcpus,
        mib(instance.memory_mib),
        mib(instance.disk_mib)
    )
}

pub fn user_data_line(instance: &Instance) -> String {
    use nube_proto::v1::UserDataState::{Failed, Unspecified};
    let word = enum_word(instance.user_data_state().as_str_name(), "USER_DATA_STATE");
    match (
        instance.user_data_state(),
        instance.user_data_detail.as_str(),
    ) {
        (Unspecified, _) => String::new(),
        (Failed, detail) => format!("{word}: {detail}; see `cloudctl logs {}`", instance.name),
        (_, "") => word,
        (_, detail) => format!("{word}: {detail}"),
    }
}

pub fn key_state(instance: &Instance) -> String {
    match instance.ssh_key_state() {
        SshKeyState::Unspecified | SshKeyState::Current => "up to date".to_owned(),
        SshKeyState::Pending => "pending: its host has not reported yet".to_owned(),
        SshKeyState::AtNextStart
            if instance.is_asleep()
                && instance
                    .sleep
                    .as_ref()
                    .is_some_and(|sleep| !sleep.without_guest_agent) =>
        {
            "when it wakes, before it gets any traffic".to_owned()
        }
        SshKeyState::AtNextStart => "at its next start".to_owned(),
        SshKeyState::Failed => format!("failed: {}", instance.ssh_key_problem),
    }
}

/// Indents further events of the same log entry below its timestamp.
const INDENT: &str = "                      ";

pub struct Timeline {
    pub name: String,
    pub id: String,
    /// `None` once the record is removed, an hour after deletion.
    pub instance: Option<Instance>,
    /// Oldest first.
    pub events: Vec<Event>,
    pub placement: Option<PlacementExplanation>,
    /// Events before this revision are no longer retained; 0 if all are.
    pub oldest_revision: u64,
}

/// Renders the heading, and below it the events with the time of each log entry.
pub fn render(timeline: &Timeline) -> String {
    let mut text: String = heading(timeline)
        .iter()
        .map(|line| escape(line) + "\n")
        .collect();
    let is_complete = timeline.events.first().is_some_and(is_creation);
    if timeline.oldest_revision > 0 && !is_complete {
        let oldest = timeline.oldest_revision;
        text.push_str(&format!(
            "\n(events before revision {oldest} are no longer retained)\n"
        ));
    }
    if !timeline.events.is_empty() {
        text.push('\n');
    }
    // Events of one log entry share a timestamp: a request and its immediate effects. The stored
    // explanation belongs to the most recent placement.
    let last_replacement = timeline.events.iter().rfind(|event| is_replacement(event));
    for entry in timeline.events.chunk_by(|a, b| a.revision == b.revision) {
        let mut margin = format!("{}  ", time(entry[0].time_ms));
        let explained = last_replacement.is_none_or(|newest| newest.revision == entry[0].revision);
        let placement = timeline.placement.as_ref().filter(|_| explained);
        for line in lines(entry, placement) {
            text.push_str(&format!("{margin}{}\n", escape(&line)));
            INDENT.clone_into(&mut margin);
        }
    }
    text
}

/// Returns the lines about the instance's current state and what keeps it from working.
fn heading(timeline: &Timeline) -> Vec<String> {
    let name = &timeline.name;
    let id = &timeline.id;
    let Some(instance) = &timeline.instance else {
        return vec![format!("{name} ({id}) is gone")];
    };
    let state = instance.state();
    let word = enum_word(state.as_str_name(), "INSTANCE_STATE");
    let predicate = match state {
        InstanceState::Failed => word,
        _ => format!("is {word}"),
    };
    let since = match (state, instance.state_changed_at_ms) {
        (_, 0) => String::new(),
        (InstanceState::Failed, ms) => format!(" at {}", time(ms)),
        (_, ms) => format!(" since {}", time(ms)),
    };
    let mut lines = vec![format!("{name} ({id}) {predicate}{since}")];
    if state == InstanceState::Running && !instance.node_reachable {
        lines.push("unconfirmed: its host is unreachable".to_owned());
    }
    if state == InstanceState::Running && instance.stage() == InstanceStage::Continued {
        let how = "it did not boot: it resumed from its image's boot snapshot";
        lines.push(how.to_owned());
    }
    if let Some(sleep) = &instance.sleep {
        lines.extend(
            instance
                .is_asleep()
                .then(|| format!("it is asleep since {}", time(sleep.changed_at_ms))),
        );
        lines.extend((!sleep.problem.is_empty()).then(|| sleep.problem.clone()));
    }
    lines.extend(crate::hardware::notes(instance));
    if let Some((facts, next)) = crate::hardware::obstacle(instance) {
        lines.extend(facts);
        lines.push(format!("next: {next}"));
    }
    if !instance.reason.is_empty() {
        lines.push(instance.reason.clone());
    }
    lines
}

/// Whether the event creates the instance. In a launch of several, only the first has the launch
/// event; the others start with their placement.
fn is_creation(event: &Event) -> bool {
    event.action == "instance.launch" || is_placement(event)
}

fn is_placement(event: &Event) -> bool {
    event.reason_code() == ReasonCode::Placed
}

/// Whether the instance was replaced on another host.
fn is_replacement(event: &Event) -> bool {
    event.reason_code() == ReasonCode::Replaced
}

/// Describes the events of one log entry.
fn lines(entry: &[Event], placement: Option<&PlacementExplanation>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut previous_actor = None;
    let mut created = false;
    let is_restore = entry
        .iter()
        .any(|event| event.action == "instance.restored");
    for event in entry {
        if is_creation(event) && !created {
            created = true;
            previous_actor = Some(&event.actor);
            lines.push(match event.action.as_str() {
                "instance.launch" => sentence(event),
                _ => launched(event, ""),
            });
            lines.extend(placement.iter().flat_map(|placement| placed(placement)));
        }
        match event.action.as_str() {
            "instance.launch" => {}
            _ if is_restore && is_restart(event) => {
                lines.push("it restarts for the restore".to_owned())
            }
            _ if is_replacement(event) => {
                lines.push(sentence(event));
                lines.extend(placement.iter().flat_map(|placement| placed(placement)));
            }
            // The placement explanation already covers this.
            _ if is_placement(event) && placement.is_some() => {}
            // A state change by the previous event's actor does not name that actor again.
            "instance.state" if previous_actor == Some(&event.actor) => {
                lines.push(event.detail.clone())
            }
            _ => lines.push(sentence(event)),
        }
        previous_actor = Some(&event.actor);
    }
    lines
}

fn launched(event: &Event, detail: &str) -> String {
    let from = match event.source.as_str() {
        "" => String::new(),
        source => format!(" from {source}"),
    };
    let detail = match detail {
        "" => String::new(),
        detail => format!(": {detail}"),
    };
    format!("{} launched it{from}{detail}", actor(event))
}

/// Who did what, and why.
fn sentence(event: &Event) -> String {
    let actor = match actor(event) {
        // A tenant gets only the kind of a host or a controller.
        "" | "controller" => "the control plane",
        "agent" => "its host",
        actor => actor,
    };
    let action_text = match event.action.as_str() {
        "instance.launch" => return launched(event, &event.detail),
        "instance.start" => format!("{actor} asked to start it"),
        "instance.stop" => format!("{actor} asked to stop it"),
        "instance.reboot" => format!("{actor} asked to reboot it"),
        "instance.sleep" => format!("{actor} asked to put it to sleep"),
        "instance.wake" => format!("{actor} asked to wake it"),
        "instance.delete" => format!("{actor} asked to delete it"),
        "instance.exec" => format!("{actor} ran a command in it"),
        "instance.restore" => format!("{actor} asked to restore it"),
        "backup.schedule" => format!("{actor} changed its backup schedule"),
        "instance.rebuild" => format!("{actor} asked to rebuild it"),
        "instance.restored" => return format!("restoring its data: {}", event.detail),
        // The detail is the state and its reason.
        "instance.state" => match event.detail.as_str() {
            "" => format!("{actor} reported a new state"),
            detail => return format!("{detail} ({actor})"),
        },
        action => format!("{actor}: {action}"),
    };
    let from = match event.source.as_str() {
        "" => String::new(),
        source => format!(" from {source}"),
    };
    match event.detail.as_str() {
        "" => action_text + &from,
        detail => format!("{action_text}{from}: {detail}"),
    }
}

/// Describes the chosen host and why the others lost.
fn placed(placement: &PlacementExplanation) -> Vec<String> {
    // A tenant's explanation has no hosts.
    if placement.hosts_total == 0 {
        return Vec::new();
    }
    let fitting = placement::fitting(placement);
    let mut lines = match placement::chosen(placement) {
        Some(host) => {
            let name = placement::host_name(host);
            vec![format!("placed on {name}, score {}", host.score), fitting]
        }
        None => vec![fitting],
    };
    for host in placement.hosts.iter().filter(|host| !host.chosen) {
        let name = placement::host_name(host);
        lines.push(match (host.refused_for.as_str(), host.reason.as_str()) {
            ("", _) => format!("not {name}: score {}", host.score),
            (word, "") => format!("not {name}: {word}"),
            (word, reason) => format!("not {name}: {word}, {reason}"),
        });
    }
    let hidden = (placement.hosts_total as usize).saturating_sub(placement.hosts.len());
    if hidden > 0 {
        lines.push(format!(
            "not {hidden} others; `cloudctl explain` shows the best of them"
        ));
    }
    lines
}
