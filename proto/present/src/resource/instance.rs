//! How instances are shown, in `cloudctl` and the console alike.

use nube_proto::v1::{
    HostFailurePolicy, Instance, InstanceKind, InstanceState, SshKeyState, Volume,
};

use crate::instance::{is_paused, key_state, size_line, state_line, user_data_line};
use crate::text::{age, bytes, enum_word, kind_word, mib, money, or_dash, time};
use crate::view::{Fields, Tone, Value, View};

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

pub fn state(it: &Instance) -> Value {
    match it.state() {
        _ if is_paused(it) => Value::new("paused", Tone::Bad),
        InstanceState::Running if !it.node_reachable => {
            Value::new("running?", Tone::Warning).detail("unconfirmed: its host is unreachable")
        }
        _ if it.is_asleep() => Value::new("asleep", Tone::Neutral),
        state => Value::new(word(state), tone(state)),
    }
}

fn image(it: &Instance, text: &str) -> Value {
    let kind = match it.kind() {
        InstanceKind::Machine => "VM".to_owned(),
        other => kind_word(other),
    };
    let link = Value::link(text, "image", &it.image_id);
    link.brief(&it.image_name).detail(kind)
}

fn node(it: &Instance) -> Value {
    let (name, id) = (or_dash(&it.node_name), or_dash(&it.node_id));
    let silent = if it.node_reachable { "" } else { ", silent" };
    let text = format!("{name} ({id}), placement {}{silent}", it.placement_epoch);
    Value::from(text).brief(&it.node_name)
}

impl View for Instance {
    const NONE: &str = "no instances; `cloudctl launch IMAGE` makes one";

    fn columns(&self, now_ms: u64) -> Fields {
        let size = format!("{} vCPU, {}", self.vcpus, mib(self.memory_mib));
        let state = match self.reason.as_str() {
            "" => state(self),
            reason => state(self).detail(reason),
        };
        let address = Value::code(&self.private_ip).detail(&self.elastic_address);
        let mut price = Value::from(money(self.price_nanos_per_hour, 4));
        if self.state() != InstanceState::Running || is_paused(self) || self.is_asleep() {
            price = price.detail(match self.always_nanos_per_hour {
                0 => "only while it runs".to_owned(),
                always => format!("{} unless it runs", money(always, 4)),
            });
        }
        Fields::of("NAME", Value::link(&self.name, "instance", &self.id))
            .with("TYPE", Value::from(&self.instance_type).detail(size))
            .with("STATE", state)
            .with("ADDRESS", address.or_dash())
            .with("-NODE", or_dash(&self.node_name))
            .with("IMAGE", image(self, &self.image_name).or_dash())
            .with(">PRICE/H|Price per hour", price.of_currency(&self.currency))
            .with("->AGE", age(self.created_at_ms, now_ms))
            .with("+ID", &self.id)
            .with("+>VCPUS", self.vcpus)
            .with("+>MEMORY", mib(self.memory_mib))
            .with("+>DISK", mib(self.disk_mib))
            .with("*LABELS", Value::labels(&self.labels).or_dash())
            .with("+NETWORK", or_dash(&self.network_name))
            .with("+ELASTIC", or_dash(&self.elastic_address))
            .with("+KIND", or_dash(&kind_word(self.kind())))
    }

    fn details(&self) -> Fields {
        details(self, &[])
    }

    fn footnote(&self) -> Option<String> {
        let problem = self
            .sleep
            .as_ref()
            .filter(|_| self.state() == InstanceState::Running)
            .map(|it| &it.problem);
        let text = [&self.reason]
            .into_iter()
            .chain(problem)
            .find(|it| !it.is_empty())?;
        Some(format!("{}: {text}", self.name))
    }

    fn summary(&self) -> Value {
        let on = if self.node_name.is_empty() {
            ""
        } else {
            " on "
        };
        let is = if self.is_asleep() {
            "asleep".to_owned()
        } else {
            word(self.state())
        };
        let text = format!("{is}{on}{}", self.node_name);
        Value::new(text, tone(self.state()))
    }
}

/// A volume that is not among `volumes` is shown by its id.
pub fn details(it: &Instance, volumes: &[Volume]) -> Fields {
    let price = crate::quote::hourly(
        it.price_nanos_per_hour,
        it.always_nanos_per_hour,
        &it.currency,
    );
    let image = image(it, &format!("{} ({})", it.image_name, it.image_id));
    let moving = format!("see `cloudctl operation show {}`", it.move_operation_id);
    let mut fields = Fields::of("-name", &it.name)
        .with("id", Value::code(&it.id))
        .with("-project", &it.project_id)
        .with("-kind", kind_word(it.kind()))
        .with("state", state_line(it))
        .with("-reason", &it.reason)
        .with("type", size_line(it))
        .with("hardware", crate::hardware::line(it.hardware))
        .with("price", price)
        .with("image", image)
        .with("node|Host", node(it))
        .with("/zone", &it.zone)
        .with_if(!it.move_operation_id.is_empty(), "-moving", moving);
    fields = crate::sleep::describe(fields, it).with("rescue|Rescue system", &it.rescue_image_name);
    for cd in &it.cd_drives {
        fields = fields.with("-cd", format!("{} in drive {}", cd.image_name, cd.drive));
    }
    for id in &it.volume_ids {
        let line = volumes.iter().find(|it| it.id == *id).map(|it| {
            let state = enum_word(it.state().as_str_name(), "VOLUME_STATE");
            let place = or_dash(if it.is_root { "boot volume" } else { &it.path });
            format!("{}: {}, {state}, {place}", it.name, mib(it.size_mib))
        });
        fields = fields.with("-volume", line.as_ref().unwrap_or(id));
    }
    let policy = it.on_host_failure();
    let has_policy = policy != HostFailurePolicy::Unspecified;
    let policy = enum_word(policy.as_str_name(), "HOST_FAILURE_POLICY");
    let group = Value::link(&it.scaling_group_id, "scaling_group", &it.scaling_group_id);
    let expiry = format!("{}, and is then deleted", time(it.expires_at_ms));
    let generations = format!(
        "{} desired, {} applied",
        it.generation, it.applied_generation
    );
    access(
        fields.with_if(has_policy, "if lost|If its host is lost", policy),
        it,
    )
    .with("user-data", user_data_line(it))
    .with("scaling group", group)
    .with("labels", Value::labels(&it.labels))
    .with_if(
        it.delete_protection,
        "protection",
        "cannot be deleted or rebuilt",
    )
    .with_if(it.behavior.is_some(), "behavior", behavior(it))
    .with_if(it.expires_at_ms > 0, "expires", expiry)
    .with("created", time(it.created_at_ms))
    .with("-changed", time(it.state_changed_at_ms))
    .with("-generation", generations)
    .with("-revision", it.revision)
}

/// Adds its network and its login.
fn access(fields: Fields, it: &Instance) -> Fields {
    let address = format!("{} in {}", or_dash(&it.private_ip), it.network_id);
    let network = format!("{} ({})", it.network_name, it.subnet_id);
    let network = Value::link(network, "network", &it.network_id).brief(&it.network_name);
    let (out, into) = (it.internet_bytes_out, it.internet_bytes_in);
    let traffic = Value::from(format!("{out} bytes out, {into} in"));
    let traffic = traffic.brief(format!("{} out, {} in", bytes(out), bytes(into)));
    let is_behind = ![SshKeyState::Unspecified, SshKeyState::Current].contains(&it.ssh_key_state());
    let fields = fields
        .with("address", Value::code(address).brief(&it.private_ip))
        .with_if(!it.network_name.is_empty(), "network", network)
        .with("ipv6|IPv6 address", Value::code(&it.ipv6))
        .with("elastic|Elastic address", Value::code(&it.elastic_address));
    super::exposed_port::describe(fields, &it.exposed_ports)
        .with("groups|Security groups", it.security_groups.join(", "))
        .with_if(out > 0 || into > 0, "internet|Internet traffic", traffic)
        .with("mac|MAC address", Value::code(&it.mac_address))
        .with("login user|User", Value::code(&it.user))
        .with("-ssh keys", it.ssh_key_ids.join(", "))
        .with_if(is_behind, "key update", key_state(it))
        .with("host key", Value::code(&it.ssh_host_key_fingerprint))
}

fn behavior(instance: &Instance) -> String {
    let it = instance.behavior.unwrap_or_default();
    let parts = [
        it.metadata_without_token()
            .then(|| "metadata without a token".to_owned()),
        it.metadata_hop_limit
            .map(|hops| format!("metadata over {hops} hops")),
        it.delete_on_shutdown()
            .then(|| "deleted when it shuts itself down".to_owned()),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}
