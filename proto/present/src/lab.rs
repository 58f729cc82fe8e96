//! Labs, their plans, and segments.

mod layout;
pub mod picture;

use nube_proto::v1::{
    Instance, Interface, Lab, LabPlan, LabServer, LabSettings, PlannedServer, Segment,
};

use crate::resource::compute::instance;
use crate::text::{amount, or_dash, plural, time};
use crate::view::{Fields, Heading, List, Tone, Value, View};

/// Returns the segment's name without that of its lab.
pub fn segment_name<'a>(lab: &Lab, interface: &'a Interface) -> &'a str {
    let in_lab = interface
        .segment_name
        .strip_prefix(&lab.name)
        .and_then(|rest| rest.strip_prefix('.'));
    in_lab.unwrap_or(&interface.segment_name)
}

/// Returns each further interface with its segment.
pub fn cables(instance: &Instance) -> Value {
    let cable = |interface: &Interface| {
        let unplugged = if interface.unplugged {
            " (unplugged)"
        } else {
            ""
        };
        format!("{} {}{unplugged}", interface.name, interface.segment_name)
    };
    Value::items(instance.interfaces.iter().map(cable), ", ")
}

fn has_failed_start(instance: &Instance) -> bool {
    instance.user_data_state() == nube_proto::v1::UserDataState::Failed
}

pub fn state(server: &LabServer) -> Value {
    match &server.instance {
        None => Value::new("not launched", Tone::Neutral),
        Some(instance) if has_failed_start(instance) && !instance.is_asleep() => {
            Value::new("script failed", Tone::Warning)
        }
        Some(instance) => instance::state(instance),
    }
}

/// Counts states, as in `4 running, 1 failed`. The tone is that of the one that needs attention most.
pub fn count_states(states: impl Iterator<Item = Value>) -> Value {
    const BY_URGENCY: [Tone; 5] = [
        Tone::Bad,
        Tone::Warning,
        Tone::Busy,
        Tone::Good,
        Tone::Neutral,
    ];
    let states = Vec::from_iter(states);
    let mut counts = std::collections::BTreeMap::<&str, usize>::new();
    for state in &states {
        *counts.entry(&state.text).or_default() += 1;
    }
    let parts = Vec::from_iter(counts.iter().map(|(word, count)| format!("{count} {word}")));
    Value {
        tone: BY_URGENCY
            .into_iter()
            .find(|tone| states.iter().any(|state| state.tone == Some(*tone))),
        ..parts.join(", ").into()
    }
}

impl View for Lab {
    const NONE: &str = "no labs; `cloudctl lab up FILE` makes one";

    fn columns(&self, _: u64) -> Fields {
        Fields::new("NAME", Value::link(&self.name, "lab", &self.id))
            .with("SERVERS", self.summary())
            .with(Heading::new("ID").wide_only(), &self.id)
    }

    fn details(&self) -> Fields {
        Fields::new("name", &self.name)
            .with("id", Value::code(&self.id))
            .with_if(self.of_class, "source", "the lab of the class")
            .with("created", time(self.created_at_ms))
    }

    fn parts(&self) -> Option<List> {
        Some(List::new(&self.servers, 0))
    }

    fn summary(&self) -> Value {
        count_states(self.servers.iter().map(state))
    }
}

impl View for LabServer {
    const NONE: &str = "no servers";

    fn columns(&self, _: u64) -> Fields {
        let instance = self.instance.clone().unwrap_or_default();
        Fields::new("SERVER", Value::link(&self.name, "instance", &instance.id))
            .with(
                Heading::new("INSTANCE").terminal_only(),
                or_dash(&instance.name),
            )
            .with("STATE", state(self))
            .with(
                Heading::new("IMAGE").wide_or_console(),
                or_dash(&instance.image_name),
            )
            .with(
                Heading::new("TYPE").wide_or_console(),
                or_dash(&instance.instance_type),
            )
            .with(
                Heading::new("INTERFACES").terminal_only(),
                cables(&instance).or_dash(),
            )
    }

    fn footnote(&self) -> Option<String> {
        let failure = self
            .instance
            .iter()
            .filter(|instance| has_failed_start(instance))
            .map(|instance| &instance.user_data_detail);
        let remarks = failure
            .chain([&self.difference])
            .filter_map(|remark| server_remark(&self.name, remark));
        Some(Vec::from_iter(remarks).join(". ")).filter(|text| !text.is_empty())
    }
}

fn server_remark(server: &str, remark: &str) -> Option<String> {
    (!remark.is_empty()).then(|| format!("{server}: {remark}"))
}

impl View for PlannedServer {
    const NONE: &str = "no servers";

    fn columns(&self, _: u64) -> Fields {
        let change = match self.is_new {
            true => Value::new("launch", Tone::Good),
            false => Value::new("none", Tone::Neutral),
        };
        Fields::new("SERVER", &self.name)
            .with("CHANGE", change)
            .with(
                Heading::new("IMAGE").terminal_only(),
                or_dash(self.image_name.split('@').next().unwrap_or_default()),
            )
            .with("TYPE", or_dash(&self.instance_type))
            .with(
                "SEGMENTS",
                Value::items(self.segments.clone(), " ").or_dash(),
            )
    }

    fn footnote(&self) -> Option<String> {
        server_remark(&self.name, &self.difference)
    }
}

/// Returns the size and the price of a planned lab.
pub fn plan_totals(plan: &LabPlan) -> Fields {
    let servers = plan
        .servers
        .iter()
        .filter(|server| !server.instance_type.is_empty())
        .count();
    let hourly = |nanos| format!("{} {} an hour, without VAT", amount(nanos), plan.currency);
    Fields::new("lab", &plan.name)
        .with(
            "size",
            format!(
                "{} and {}",
                plural(servers, "server"),
                plural(plan.segments as usize, "segment")
            ),
        )
        .with("while it runs", hourly(plan.running_nanos_per_hour))
        .with_if(
            plan.always_nanos_per_hour > 0,
            "while it is stopped",
            hourly(plan.always_nanos_per_hour),
        )
}

pub fn settings(settings: &LabSettings) -> Fields {
    let permission = if settings.network_admin {
        "may configure their network"
    } else {
        "may not configure their network"
    };
    let images = settings
        .images
        .iter()
        .map(|(name, image)| format!("{name} = {image}"));
    Fields::new("containers", permission).with("Kathará's images", Value::items(images, ", "))
}

impl View for Segment {
    const NONE: &str = "no segments";

    fn columns(&self, _: u64) -> Fields {
        Fields::new("NAME", &self.name)
            .with(Heading::new("ID").wide_only(), Value::code(&self.id))
            .with(
                "INTERFACES",
                Value::items(self.interfaces.clone(), " ").or_dash(),
            )
    }

    fn summary(&self) -> Value {
        plural(self.interfaces.len(), "interface").into()
    }
}
