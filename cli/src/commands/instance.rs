//! `list`, `show`, `start`, `stop`, `reboot`, `delete`.

pub mod args;

use std::time::Duration;

use nube_client::error::Result;
use nube_client::instance::{PowerAction, ask};
use nube_client::{Client, wait};
use nube_present::instance::{is_paused, key_state, size_line, state_line, user_data_line};
use nube_present::text::{age, enum_word, escape, kind_word, mib, money, or_dash, time};
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeInstanceRequest, GetInstanceRequest, HostFailurePolicy, Instance, InstanceState,
    ListInstancesRequest, ListInstancesResponse, ListVolumesRequest, SshKeyState, Volume,
};

use self::args::{Change, List, Order, Show};
use super::{App, label};
use crate::output::table::{Fields, Style, Table, Tone, Value};
use crate::output::{now_ms, print_bytes};

pub async fn list(app: &App, args: List) -> Result<()> {
    let client = app.client()?;
    let request = ListInstancesRequest {
        labels: args.labels.into_iter().flatten().collect(),
        include_deleted: args.all,
        search: args.search.unwrap_or_default(),
        state: args.state.unwrap_or_default().into(),
        ..Default::default()
    };
    let mut all = client.all("list", request).await?;
    sort(&mut all.instances, args.sort);
    let table = |style| list_table(style, &all.instances, now_ms());
    app.output.message(&all, table)
}

/// The API returns instances ordered by id, which is random.
fn sort(instances: &mut [Instance], order: Order) {
    match order {
        Order::Name => instances.sort_by(|a, b| {
            (&a.name, a.created_at_ms, &a.id).cmp(&(&b.name, b.created_at_ms, &b.id))
        }),
        Order::Age => instances.sort_by(|a, b| {
            (b.created_at_ms, &a.name, &a.id).cmp(&(a.created_at_ms, &b.name, &b.id))
        }),
    }
}

/// Fetches and merges all pages.
pub async fn list_all(
    client: &Client,
    labels: std::collections::BTreeMap<String, String>,
    include_deleted: bool,
) -> Result<ListInstancesResponse> {
    let request = ListInstancesRequest {
        labels,
        include_deleted,
        ..Default::default()
    };
    client.all("list", request).await
}

pub async fn show(app: &App, args: Show) -> Result<()> {
    let request = GetInstanceRequest {
        instance: args.instance,
        with_user_data_state: !args.user_data,
        with_boot_state: false,
    };
    let client = app.client()?;
    if args.user_data {
        return user_data(app, &client, request).await;
    }
    let instance = client.call("show", request).await?;
    let volumes = match app.output.for_people() && !instance.volume_ids.is_empty() {
        true => volumes_of(&client, &instance).await?,
        false => Vec::new(),
    };
    app.output
        .message(&instance, |_| details_with(&instance, &volumes))
}

/// A pipe gets the exact bytes, and a terminal no control characters.
async fn user_data(app: &App, client: &Client, request: GetInstanceRequest) -> Result<()> {
    let got = client.call("show", rpc::GetUserData(request)).await?;
    if app.output.for_people() && !app.output.style().terminal {
        return print_bytes(&got.data);
    }
    app.output.message(&got, |_| {
        let text = String::from_utf8_lossy(&got.data);
        text.lines().map(|line| escape(line) + "\n").collect()
    })
}

async fn volumes_of(client: &Client, instance: &Instance) -> Result<Vec<Volume>> {
    let request = ListVolumesRequest {
        instance: instance.id.clone(),
        ..Default::default()
    };
    Ok(client.all("list volumes", request).await?.volumes)
}

pub async fn get(client: &Client, name: &str) -> Result<Instance> {
    let request = GetInstanceRequest {
        instance: name.to_owned(),
        with_user_data_state: false,
        with_boot_state: false,
    };
    client.call("show", request).await
}

/// `start`, `stop`, `reboot`, `delete`: one mutation per name.
pub async fn change(app: &App, action: PowerAction, args: Change, force: bool) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    client.allow_mutations(args.instances.len())?;
    let mut changed = ListInstancesResponse::default();
    for name in &args.instances {
        let request = ChangeInstanceRequest {
            request_id: client.request_id(),
            instance: name.clone(),
            force,
        };
        let instance = ask(&client, action, request).await?;
        changed.revision = changed.revision.max(instance.revision);
        changed.instances.push(instance);
    }
    if args.wait {
        settle(&client, action, &mut changed.instances, args.wait_timeout).await?;
    }
    let table = |style| list_table(style, &changed.instances, now_ms());
    match changed.instances.as_slice() {
        [one] => app.output.message(one, table),
        _ => app.output.message(&changed, table),
    }
}

pub async fn settle(
    client: &Client,
    action: PowerAction,
    instances: &mut [Instance],
    timeout: Duration,
) -> Result<()> {
    for instance in instances {
        let reached = async {
            let reached = wait::until(client, instance, action.goal(), |_| {}).await?;
            if matches!(action, PowerAction::Delete) {
                wait::volumes_released(client, instance).await?;
            }
            Ok(reached)
        };
        *instance = wait::limited(timeout, instance.name.clone(), reached).await?;
    }
    Ok(())
}

pub fn state_value(instance: &Instance) -> Value {
    if is_paused(instance) {
        return Value::new("paused", Tone::Bad);
    }
    let state = instance.state();
    let word = enum_word(state.as_str_name(), "INSTANCE_STATE");
    let tone = match state {
        InstanceState::Running if !instance.node_reachable => Tone::Busy,
        InstanceState::Running => Tone::Good,
        InstanceState::Failed => Tone::Bad,
        InstanceState::Pending
        | InstanceState::Starting
        | InstanceState::Stopping
        | InstanceState::Deleting => Tone::Busy,
        _ => Tone::Plain,
    };
    // The host is unreachable, so the state is only the last one reported.
    let doubt = state == InstanceState::Running && !instance.node_reachable;
    Value::new(if doubt { format!("{word}?") } else { word }, tone)
}

pub fn list_table(style: Style, instances: &[Instance], now_ms: u64) -> String {
    let header = [
        "NAME", "TYPE", "STATE", "ADDRESS", "NODE", "IMAGE", ">PRICE/H", ">AGE", "+ID", "+>VCPUS",
        "+>MEMORY", "+>DISK", "+LABELS", "+NETWORK", "+ELASTIC", "+KIND",
    ];
    let mut table = Table::new(style, &header);
    for instance in instances {
        table.row([
            instance.name.as_str().into(),
            instance.instance_type.as_str().into(),
            state_value(instance),
            or_dash(&instance.private_ip).into(),
            or_dash(&instance.node_name).into(),
            or_dash(&instance.image_name).into(),
            money(instance.price_nanos_per_hour, 4).into(),
            age(instance.created_at_ms, now_ms).into(),
            instance.id.as_str().into(),
            instance.vcpus.to_string().into(),
            mib(instance.memory_mib).into(),
            mib(instance.disk_mib).into(),
            or_dash(&label::text(&instance.labels)).into(),
            or_dash(&instance.network_name).into(),
            or_dash(&instance.elastic_address).into(),
            or_dash(&kind_word(instance.kind())).into(),
        ]);
    }
    let mut text = table.render_or("no instances; `cloudctl launch IMAGE` makes one");
    for instance in instances.iter().filter(|i| !i.reason.is_empty()) {
        let line = format!("{}: {}", instance.name, instance.reason);
        text.push_str(&format!("{}\n", nube_present::text::escape(&line)));
    }
    text
}

pub fn details(i: &Instance) -> String {
    details_with(i, &[])
}

/// A volume that is not among `volumes` is shown by its id.
fn add_storage(fields: &mut Fields, i: &Instance, volumes: &[Volume]) {
    if !i.move_operation_id.is_empty() {
        let id = &i.move_operation_id;
        fields.add("moving", format!("see `cloudctl operation show {id}`"));
    }
    for id in &i.volume_ids {
        let line = volumes.iter().find(|it| it.id == *id).map(|it| {
            let state = enum_word(it.state().as_str_name(), "VOLUME_STATE");
            let place = if it.is_root { "boot volume" } else { &it.path };
            format!(
                "{}: {}, {state}, {}",
                it.name,
                mib(it.size_mib),
                or_dash(place)
            )
        });
        fields.add("volume", line.as_ref().unwrap_or(id));
    }
}

fn details_with(i: &Instance, volumes: &[Volume]) -> String {
    let mut fields = Fields::default();
    fields.add("name", &i.name);
    fields.add("id", &i.id);
    fields.add("project", &i.project_id);
    fields.add("kind", kind_word(i.kind()));
    fields.add("state", state_line(i));
    fields.add("reason", &i.reason);
    fields.add("type", size_line(i));
    fields.add("hardware", nube_present::hardware::line(i.hardware));
    let price = money(i.price_nanos_per_hour, 4);
    fields.add(
        "price",
        format!("{price} {} per hour of running", i.currency),
    );
    fields.add("image", format!("{} ({})", i.image_name, i.image_id));
    fields.add("node", node_line(i));
    add_storage(&mut fields, i, volumes);
    let policy = i.on_host_failure();
    if policy != HostFailurePolicy::Unspecified {
        let word = enum_word(policy.as_str_name(), "HOST_FAILURE_POLICY");
        fields.add("if lost", word);
    }
    fields.add(
        "address",
        format!("{} in {}", or_dash(&i.private_ip), i.network_id),
    );
    let network = match i.network_name.as_str() {
        "" => String::new(),
        name => format!("{name} ({})", i.subnet_id),
    };
    fields.add("network", network);
    fields.add("ipv6", &i.ipv6);
    fields.add("elastic", &i.elastic_address);
    fields.add("groups", i.security_groups.join(", "));
    if i.internet_bytes_out > 0 || i.internet_bytes_in > 0 {
        let (out, into) = (i.internet_bytes_out, i.internet_bytes_in);
        fields.add("internet", format!("{out} bytes out, {into} in"));
    }
    fields.add("mac", &i.mac_address);
    fields.add("login user", &i.user);
    fields.add("ssh keys", i.ssh_key_ids.join(", "));
    if !matches!(
        i.ssh_key_state(),
        SshKeyState::Unspecified | SshKeyState::Current
    ) {
        fields.add("key update", key_state(i));
    }
    fields.add("host key", &i.ssh_host_key_fingerprint);
    fields.add("user-data", user_data_line(i));
    fields.add("scaling group", &i.scaling_group_id);
    fields.add("labels", label::text(&i.labels));
    if i.delete_protection {
        fields.add("protection", "cannot be deleted or rebuilt");
    }
    if i.expires_at_ms > 0 {
        fields.add(
            "expires",
            format!("{}, and is then deleted", time(i.expires_at_ms)),
        );
    }
    fields.add("created", time(i.created_at_ms));
    fields.add("changed", time(i.state_changed_at_ms));
    let generations = format!("{} desired, {} applied", i.generation, i.applied_generation);
    fields.add("generation", generations);
    fields.add("revision", i.revision.to_string());
    fields.render()
}

fn node_line(i: &Instance) -> String {
    let silent = if i.node_reachable { "" } else { ", silent" };
    let placed = i.placement_epoch;
    format!(
        "{} ({}), placement {placed}{silent}",
        or_dash(&i.node_name),
        or_dash(&i.node_id)
    )
}

#[cfg(test)]
pub mod test {
    use nube_proto::v1::{DesiredState, InstanceStage};

    use super::*;

    pub fn sample(name: &str, state: InstanceState) -> Instance {
        Instance {
            id: "i-00c0ffee00c0ffee".into(),
            name: name.into(),
            project_id: "p-0000000000000001".into(),
            instance_type: "n1.micro".into(),
            image_id: "img-00000000000000aa".into(),
            image_name: "micro".into(),
            desired_state: DesiredState::Running as i32,
            state: state as i32,
            vcpus: 1,
            memory_mib: 256,
            disk_mib: 1024,
            node_id: "n-0000000000000001".into(),
            node_name: "node-1".into(),
            placement_epoch: 1,
            network_id: "net-0000000000000001".into(),
            private_ip: "10.64.0.2".into(),
            mac_address: "02:00:00:00:00:01".into(),
            ssh_key_ids: vec!["key-0000000000000007".into()],
            ssh_host_key_fingerprint: "SHA256:abc".into(),
            user: "nube".into(),
            labels: [("team".to_owned(), "web".to_owned())].into(),
            created_at_ms: 1_790_000_000_000,
            state_changed_at_ms: 1_790_000_003_000,
            price_nanos_per_hour: 2_000_000,
            currency: "USD".into(),
            revision: 42,
            generation: 1,
            applied_generation: 1,
            node_reachable: true,
            on_host_failure: HostFailurePolicy::Keep as i32,
            ..Instance::default()
        }
    }

    fn samples() -> Vec<Instance> {
        let mut failed = sample("db", InstanceState::Failed);
        failed.reason = "the image's digest differs\u{1b}[2J; import it again".into();
        let mut silent = sample("a-much-longer-name-of-a-host", InstanceState::Running);
        silent.node_reachable = false;
        vec![sample("web", InstanceState::Running), silent, failed]
    }

    #[test]
    fn lists_are_sorted_by_name_or_by_age() {
        let one = |id: &str, name: &str, created_at_ms| Instance {
            id: id.to_owned(),
            name: name.to_owned(),
            created_at_ms,
            ..Instance::default()
        };
        let mut all = [
            one("i-1", "web", 5),
            one("i-2", "db", 7),
            one("i-3", "db", 6),
        ];
        let ids = |all: &[Instance]| all.iter().map(|one| one.id.clone()).collect::<Vec<_>>();
        sort(&mut all, Order::Name);
        assert_eq!(ids(&all), ["i-3", "i-2", "i-1"]);
        sort(&mut all, Order::Age);
        assert_eq!(ids(&all), ["i-2", "i-3", "i-1"]);
    }

    #[test]
    fn lists_are_golden() {
        let now = 1_790_000_060_000;
        let text = list_table(Style::default(), &samples(), now);
        crate::golden::check("instance_list", &text);
        let wide = Style {
            wide: true,
            ..Style::default()
        };
        crate::golden::check("instance_list_wide", &list_table(wide, &samples(), now));
        let usual = list_table(Style::default(), &samples()[..1], now);
        assert!(
            usual.lines().all(|line| line.chars().count() <= 80),
            "{usual}"
        );
    }

    #[test]
    fn details_are_golden() {
        let mut starting = sample("web", InstanceState::Starting);
        starting.stage = InstanceStage::Image as i32;
        let text = details(&sample("web", InstanceState::Running)) + &details(&starting);
        crate::golden::check("instance_show", &text);
    }
}
