//! `list`, `show`, `start`, `stop`, `reboot`, `delete`.

pub mod args;

use std::time::Duration;

use nube_client::error::Result;
use nube_client::instance::{PowerAction, ask};
use nube_client::{Client, wait};
use nube_present::resource::compute::instance::details;
use nube_present::text::escape;
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeInstanceRequest, GetInstanceRequest, Instance, ListInstancesRequest,
    ListInstancesResponse, ListVolumesRequest, Volume,
};

use self::args::{Change, List, Order, Show};
use super::selection::{Changed, Target};
use crate::args::Confirm;
use crate::commands::App;
use crate::confirm;
use crate::output::print_bytes;
use crate::output::table::lines;

pub async fn list(app: &App, args: List) -> Result<()> {
    let client = app.client()?;
    let request = ListInstancesRequest {
        labels: args.labels.into_iter().flatten().collect(),
        include_deleted: args.all,
        all_projects: args.all_projects,
        search: args.search.unwrap_or_default(),
        state: args.state.unwrap_or_default().into(),
        ..Default::default()
    };
    let mut response = client.all("list", request).await?;
    sort(&mut response.instances, args.sort);
    if !args.all_projects {
        return app.output.list(&response, &response.instances);
    }
    let request = nube_proto::v1::ListProjectsRequest::default();
    let projects = client.all("list projects", request).await?.projects;
    let names = std::collections::BTreeMap::from_iter(
        projects.iter().map(|project| (&project.id, &project.name)),
    );
    let mut list = nube_present::view::List::new(&response.instances, crate::output::now_ms());
    for (row, instance) in list.rows.iter_mut().zip(&response.instances) {
        *row = std::mem::take(row).with(
            "PROJECT",
            names
                .get(&instance.project_id)
                .unwrap_or(&&instance.project_id),
        );
    }
    app.output
        .message(&response, |style| crate::output::table::render(style, list))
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
        with_sleep_state: true,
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
        .message(&instance, |_| lines(details(&instance, &volumes)))
}

/// Prints the user-data. A pipe gets the exact bytes, and a terminal no control characters.
async fn user_data(app: &App, client: &Client, request: GetInstanceRequest) -> Result<()> {
    let response = client.call("show", rpc::GetUserData(request)).await?;
    if app.output.for_people() && !app.output.style().terminal {
        return print_bytes(&response.data);
    }
    app.output.message(&response, |_| {
        let text = String::from_utf8_lossy(&response.data);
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
        ..Default::default()
    };
    client.call("show", request).await
}

/// `start`, `stop`, `reboot`: one mutation per instance.
pub async fn change(app: &App, action: PowerAction, args: Change, force: bool) -> Result<()> {
    let client = app.client()?;
    let targets = args.selection.targets(&client).await?;
    change_targets(app, &client, (action, force), &args, targets).await
}

/// Deletes instances. A label can match more than the user expects, so a deletion by label asks first.
pub async fn delete(app: &App, args: args::Delete) -> Result<()> {
    let client = app.client()?;
    let selection = &args.change.selection;
    let targets = selection.targets(&client).await?;
    if selection.is_by_label() {
        let names = Vec::from_iter(targets.iter().map(|target| target.name.as_str()));
        confirm::ask(Confirm { yes: args.yes }, &names.join(", "), "delete")?;
    }
    change_targets(
        app,
        &client,
        (PowerAction::Delete, false),
        &args.change,
        targets,
    )
    .await
}

async fn change_targets(
    app: &App,
    client: &Client,
    (action, force): (PowerAction, bool),
    args: &Change,
    targets: Vec<Target>,
) -> Result<()> {
    let change = |instance| {
        let request = ChangeInstanceRequest {
            request_id: client.request_id(),
            instance,
            force,
        };
        ask(client, action, request)
    };
    let mut changed = args.selection.change(client, targets, change).await?;
    if args.wait {
        let wait = |mut instance| async move {
            settle(
                client,
                action,
                std::slice::from_mut(&mut instance),
                args.wait_timeout,
            )
            .await?;
            Ok(instance)
        };
        changed.follow(wait).await?;
    }
    print_changed(app, changed)
}

/// Prints the changed instances, then fails if any other did not change. A single instance that was
/// chosen by name is printed without a list around it.
pub fn print_changed(app: &App, changed: Changed) -> Result<()> {
    let verdict = changed.verdict();
    let revisions = changed.instances.iter().map(|instance| instance.revision);
    let list = ListInstancesResponse {
        revision: revisions.max().unwrap_or_default(),
        instances: changed.instances,
        ..Default::default()
    };
    match list.instances.as_slice() {
        [] => {}
        [one] if !changed.is_by_label => app.output.row(one)?,
        all => app.output.list(&list, all)?,
    }
    verdict
}

/// Waits until each instance has reached the action's goal, and updates it in place.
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

#[cfg(test)]
pub mod test {
    use nube_proto::v1::{DesiredState, HostFailurePolicy, InstanceStage, InstanceState};

    use super::*;
    use crate::golden::{details, list_at};
    use crate::output::table::Style;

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
        let instance = |id: &str, name: &str, created_at_ms| Instance {
            id: id.to_owned(),
            name: name.to_owned(),
            created_at_ms,
            ..Instance::default()
        };
        let mut instances = [
            instance("i-1", "web", 5),
            instance("i-2", "db", 7),
            instance("i-3", "db", 6),
        ];
        let ids = |instances: &[Instance]| {
            instances
                .iter()
                .map(|instance| instance.id.clone())
                .collect::<Vec<_>>()
        };
        sort(&mut instances, Order::Name);
        assert_eq!(ids(&instances), ["i-3", "i-2", "i-1"]);
        sort(&mut instances, Order::Age);
        assert_eq!(ids(&instances), ["i-2", "i-3", "i-1"]);
    }

    #[test]
    fn lists_are_golden() {
        let now = 1_790_000_060_000;
        let text = list_at(Style::default(), &samples(), now);
        crate::golden::check("instance_list", &text);
        let wide = Style {
            wide: true,
            ..Style::default()
        };
        crate::golden::check("instance_list_wide", &list_at(wide, &samples(), now));
        let usual = list_at(Style::default(), &samples()[..1], now);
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
