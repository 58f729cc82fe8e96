//! How instances are shown, in `cloudctl` and the console alike.

use nube_proto::v1::{
    HostFailurePolicy, Instance, InstanceKind, InstanceState, SshKeyState, Volume,
};

use crate::instance::{is_paused, key_state, size_line, state_line, user_data_line};
use crate::resource::storage::backup::interval;
use crate::text::{age, bytes, enum_word, kind_word, mib, money, or_dash, time};
use crate::view::{Fields, Heading, Tone, Value, View};

/// Returns the state in lower case, such as `running`.
pub fn word(state: InstanceState) -> String {
    enum_word(state.as_str_name(), "INSTANCE_STATE")
}

fn tone(state: InstanceState) -> Tone {
    match state {
        InstanceState::Running => Tone::Good,
        InstanceState::Failed => Tone::Bad,
        InstanceState::Stopped | InstanceState::Deleted => Tone::Neutral,
        _ => Tone::Busy,
    }
}

/// Returns the state as users see it, which includes paused, asleep and unconfirmed instances.
pub fn state(instance: &Instance) -> Value {
    match instance.state() {
        _ if is_paused(instance) => Value::new("paused", Tone::Bad),
        InstanceState::Running if !instance.node_reachable => {
            let last_known = if instance.is_asleep() {
                "asleep?"
            } else {
                "running?"
            };
            Value::new(last_known, Tone::Warning).detail("unconfirmed: its host is unreachable")
        }
        InstanceState::Running if crate::room::is_waiting(instance) => {
            Value::new("pending", Tone::Busy)
        }
        _ if instance.is_asleep() => Value::new("asleep", Tone::Neutral),
        state => Value::new(word(state), tone(state)),
    }
}

/// Names what the root disk was made from. A snapshot's image has only a generated name.
pub fn image_title(instance: &Instance) -> String {
    let id_digits = instance.image_id.rsplit('-').next();
    match instance.snapshot_name.as_str() {
        // The image outlives a deleted snapshot.
        "" if instance.image_name.strip_prefix("snapshot-") == id_digits => "a snapshot".to_owned(),
        "" => instance.image_name.clone(),
        snapshot => format!("snapshot {snapshot}"),
    }
}

/// Returns the console's word for a kind of instance.
pub(super) fn kind_title(kind: InstanceKind) -> String {
    match kind {
        InstanceKind::Machine => "VM".to_owned(),
        other => kind_word(other),
    }
}

fn image(instance: &Instance, text: &str) -> Value {
    let link = Value::link(text, "image", &instance.image_id);
    link.brief(image_title(instance))
        .detail(kind_title(instance.kind()))
}

/// Returns the instance's own public address, or else its first exposed port.
fn public_address(instance: &Instance) -> String {
    match instance.exposed_ports.first() {
        Some(port) if instance.elastic_address.is_empty() => {
            format!("{}:{}", port.public_address, port.public_port)
        }
        _ => instance.elastic_address.clone(),
    }
}

fn node(instance: &Instance) -> Value {
    let name = or_dash(&instance.node_name);
    let id = or_dash(&instance.node_id);
    let silent = if instance.node_reachable {
        ""
    } else {
        ", silent"
    };
    let text = format!(
        "{name} ({id}), placement {}{silent}",
        instance.placement_epoch
    );
    Value::from(text).brief(&instance.node_name)
}

/// Qualifies the price of an instance that is not being billed at that price.
fn price_note(instance: &Instance) -> String {
    if instance.is_asleep() {
        return "while it is awake".to_owned();
    }
    if instance.state() == InstanceState::Running && !is_paused(instance) {
        return String::new();
    }
    match instance.always_nanos_per_hour {
        0 => "only while it runs".to_owned(),
        always => format!("{} unless it runs", money(always, 4)),
    }
}

impl View for Instance {
    const NONE: &str = "no instances; `cloudctl launch IMAGE` makes one";

    fn columns(&self, now_ms: u64) -> Fields {
        let size = format!("{} vCPU, {}", self.vcpus, mib(self.memory_mib));
        let state = match self.reason.as_str() {
            "" => state(self),
            reason => state(self).detail(reason),
        };
        let address = Value::code(&self.private_ip).detail(public_address(self));
        let price = Value::from(money(self.price_nanos_per_hour, 4)).detail(price_note(self));
        Fields::new("NAME", Value::link(&self.name, "instance", &self.id))
            .with("TYPE", Value::from(&self.instance_type).detail(size))
            .with("STATE", state)
            .with("ADDRESS", address.or_dash())
            .with(
                Heading::new("NODE").terminal_only(),
                or_dash(&self.node_name),
            )
            .with("IMAGE", image(self, &image_title(self)).or_dash())
            .with(
                Heading::right("PRICE/H").in_console("Price per hour"),
                price.with_currency(&self.currency),
            )
            .with(
                Heading::right("AGE").terminal_only(),
                age(self.created_at_ms, now_ms),
            )
            .with(Heading::new("ID").wide_only(), &self.id)
            .with(Heading::right("VCPUS").wide_only(), self.vcpus)
            .with(Heading::right("MEMORY").wide_only(), mib(self.memory_mib))
            .with(Heading::right("DISK").wide_only(), mib(self.disk_mib))
            .with(
                Heading::new("LABELS").wide_or_console(),
                Value::labels(&self.labels).or_dash(),
            )
            .with(
                Heading::new("NETWORK").wide_only(),
                or_dash(&self.network_name),
            )
            .with(
                Heading::new("ELASTIC").wide_only(),
                or_dash(&self.elastic_address),
            )
            .with(
                Heading::new("KIND").wide_only(),
                or_dash(&kind_word(self.kind())),
            )
    }

    fn details(&self) -> Fields {
        details(self, &[])
    }

    fn footnote(&self) -> Option<String> {
        let problem = self
            .sleep
            .as_ref()
            .filter(|_| self.state() == InstanceState::Running)
            .map(|sleep| &sleep.problem);
        let text = [&self.reason]
            .into_iter()
            .chain(problem)
            .find(|text| !text.is_empty())?;
        Some(format!("{}: {text}", self.name))
    }

    fn summary(&self) -> Value {
        let separator = if self.node_name.is_empty() {
            ""
        } else {
            " on "
        };
        let state_word = if self.is_asleep() {
            "asleep".to_owned()
        } else {
            word(self.state())
        };
        let text = format!("{state_word}{separator}{}", self.node_name);
        Value::new(text, tone(self.state()))
    }
}

/// Returns the instance's details. A volume that is not among `volumes` is shown by its id.
pub fn details(instance: &Instance, volumes: &[Volume]) -> Fields {
    let price = crate::quote::hourly(
        instance.price_nanos_per_hour,
        instance.always_nanos_per_hour,
        &instance.currency,
    );
    let image = image(
        instance,
        &format!("{} ({})", image_title(instance), instance.image_id),
    );
    let moving = format!(
        "see `cloudctl operation show {}`",
        instance.move_operation_id
    );
    let fields = Fields::new(Heading::new("name").terminal_only(), &instance.name)
        .with("id", Value::code(&instance.id))
        .with(
            Heading::new("project").terminal_only(),
            &instance.project_id,
        )
        .with(
            Heading::new("kind").terminal_only(),
            kind_word(instance.kind()),
        )
        .with("state", state_line(instance))
        .with(Heading::new("reason").terminal_only(), &instance.reason)
        .with("type", size_line(instance))
        .with("hardware", crate::hardware::line(instance.hardware))
        .with("price", price)
        .with("image", image)
        .with(Heading::new("node").in_console("Host"), node(instance))
        .with(Heading::new("zone").console_only(), &instance.zone)
        .with_if(
            !instance.move_operation_id.is_empty(),
            Heading::new("moving").terminal_only(),
            moving,
        );
    let fields = crate::room::describe(fields, instance);
    let fields = with_drives(crate::sleep::describe(fields, instance), instance, volumes);
    let group = Value::link(
        &instance.scaling_group_id,
        "scaling_group",
        &instance.scaling_group_id,
    );
    let expiry = format!("{}, and is then deleted", time(instance.expires_at_ms));
    let generations = format!(
        "{} desired, {} applied",
        instance.generation, instance.applied_generation
    );
    with_network_and_login(with_recovery(fields, instance), instance)
        .with("user-data", user_data_line(instance))
        .with("scaling group", group)
        .with("labels", Value::labels(&instance.labels))
        .with_if(
            instance.delete_protection,
            "protection",
            "cannot be deleted or rebuilt",
        )
        .with_if(instance.behavior.is_some(), "behavior", behavior(instance))
        .with_if(instance.expires_at_ms > 0, "expires", expiry)
        .with("created", time(instance.created_at_ms))
        .with(
            Heading::new("changed").terminal_only(),
            time(instance.state_changed_at_ms),
        )
        .with(Heading::new("generation").terminal_only(), generations)
        .with(Heading::new("revision").terminal_only(), instance.revision)
}

/// Adds the rescue system, the CDs and the volumes.
fn with_drives(mut fields: Fields, instance: &Instance, volumes: &[Volume]) -> Fields {
    fields = fields.with(
        Heading::new("rescue").in_console("Rescue system"),
        &instance.rescue_image_name,
    );
    for cd in &instance.cd_drives {
        fields = fields.with(
            Heading::new("cd").terminal_only(),
            format!("{} in drive {}", cd.image_name, cd.drive),
        );
    }
    for id in &instance.volume_ids {
        let line = volumes
            .iter()
            .find(|volume| volume.id == *id)
            .map(volume_line);
        fields = fields.with(
            Heading::new("volume").terminal_only(),
            line.as_ref().unwrap_or(id),
        );
    }
    fields
}

fn with_recovery(fields: Fields, instance: &Instance) -> Fields {
    let priority = instance.start_priority;
    let stop_timeout_s = u64::from(instance.stop_timeout_seconds);
    fields
        .with_if(
            stop_timeout_s > 0,
            Heading::new("stop timeout").in_console("Time to shut down"),
            interval(stop_timeout_s),
        )
        .with(
            Heading::new("if lost").in_console("If its host is lost"),
            host_failure(instance),
        )
        .with_if(
            priority > 0,
            Heading::new("priority").in_console("Start priority"),
            priority,
        )
        .with("restored", last_restore(instance))
}

fn host_failure(instance: &Instance) -> Value {
    match instance.on_host_failure() {
        HostFailurePolicy::Unspecified => Value::default(),
        HostFailurePolicy::Restore => {
            let delay = interval(instance.restore_delay_seconds.into());
            format!("restore, after {delay} without contact to the controllers").into()
        }
        HostFailurePolicy::Keep => {
            Value::from("keep").brief("wait for the host, and keep the disk")
        }
        HostFailurePolicy::Replace => {
            Value::from("replace").brief("start on another host, with a new disk")
        }
    }
}

fn last_restore(instance: &Instance) -> String {
    match instance.restored_at_ms {
        0 => String::new(),
        at_ms => format!("{} from {}", time(at_ms), instance.restored_backup_id),
    }
}

fn volume_line(volume: &Volume) -> String {
    let state = enum_word(volume.state().as_str_name(), "VOLUME_STATE");
    let place = or_dash(if volume.is_root {
        "boot volume"
    } else {
        &volume.path
    });
    format!(
        "{}: {}, {state}, {place}",
        volume.name,
        mib(volume.size_mib)
    )
}

fn with_network_and_login(fields: Fields, instance: &Instance) -> Fields {
    let address = format!(
        "{} in {}",
        or_dash(&instance.private_ip),
        instance.network_id
    );
    let network = format!("{} ({})", instance.network_name, instance.subnet_id);
    let network =
        Value::link(network, "network", &instance.network_id).brief(&instance.network_name);
    let sent = instance.internet_bytes_out;
    let received = instance.internet_bytes_in;
    let traffic = Value::from(format!("{sent} bytes out, {received} in"));
    let traffic = traffic.brief(format!("{} out, {} in", bytes(sent), bytes(received)));
    let has_outdated_keys =
        ![SshKeyState::Unspecified, SshKeyState::Current].contains(&instance.ssh_key_state());
    let fields = fields
        .with("address", Value::code(address).brief(&instance.private_ip))
        .with_if(!instance.network_name.is_empty(), "network", network)
        .with(
            Heading::new("ipv6").in_console("IPv6 address"),
            Value::code(&instance.ipv6),
        )
        .with(
            Heading::new("elastic").in_console("Elastic address"),
            Value::code(&instance.elastic_address),
        );
    let fields =
        crate::resource::network::published_name::describe(fields, &instance.published_names);
    crate::resource::network::exposed_port::describe(fields, &instance.exposed_ports)
        .with(
            Heading::new("groups").in_console("Security groups"),
            instance.security_groups.join(", "),
        )
        .with_if(
            sent > 0 || received > 0,
            Heading::new("internet").in_console("Internet traffic"),
            traffic,
        )
        .with(
            Heading::new("mac").in_console("MAC address"),
            Value::code(&instance.mac_address),
        )
        .with(
            Heading::new("interfaces").terminal_only(),
            crate::lab::cables(instance),
        )
        .with_if(
            instance.without_way_out,
            "way out",
            "none; only its host reaches its routed interface",
        )
        .with(
            "lab",
            Value::link(&instance.lab_id, "lab", &instance.lab_id),
        )
        .with(
            Heading::new("login user").in_console("User"),
            Value::code(&instance.user),
        )
        .with(
            Heading::new("ssh keys").terminal_only(),
            instance.ssh_key_ids.join(", "),
        )
        .with_if(has_outdated_keys, "key update", key_state(instance))
        .with("host key", Value::code(&instance.ssh_host_key_fingerprint))
}

fn behavior(instance: &Instance) -> String {
    let behavior = instance.behavior.unwrap_or_default();
    let parts = [
        behavior
            .metadata_without_token()
            .then(|| "metadata without a token".to_owned()),
        behavior
            .metadata_hop_limit
            .map(|hops| format!("metadata over {hops} hops")),
        behavior
            .delete_on_shutdown()
            .then(|| "deleted when it shuts itself down".to_owned()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_sleeping_instance_is_not_shown_as_free() {
        let mut instance = Instance::default();
        instance.set_state(InstanceState::Stopped);
        assert_eq!(price_note(&instance), "only while it runs");
        instance.set_state(InstanceState::Running);
        assert_eq!(price_note(&instance), "");
        instance.sleep.get_or_insert_default().asleep = true;
        assert_eq!(price_note(&instance), "while it is awake");
    }

    #[test]
    fn a_sleeping_instance_on_an_unreachable_host_is_not_shown_as_running() {
        let mut instance = Instance::default();
        instance.set_state(InstanceState::Running);
        assert_eq!(state(&instance).text, "running?");
        instance.sleep.get_or_insert_default().asleep = true;
        assert_eq!(state(&instance).text, "asleep?");
        assert_eq!(
            state_line(&instance),
            "asleep; unconfirmed, its host is unreachable"
        );
    }
}
