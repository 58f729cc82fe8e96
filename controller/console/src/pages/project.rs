//! Projects, for operators: quota, revenue and onboarding.

use nube_client::error::Result;
use nube_present::quota::{self, UNLIMITED, Usage};
use nube_present::text::{capitalized, mib};
use nube_proto::v1::{
    GetProjectRequest, GetReportRequest, ListProjectsRequest, OnboardProjectRequest, Project,
    Quota, ReportGrouping, SetProjectQuotaRequest,
};

use super::access_key;
use super::bill::{cost, listed_cost};
use super::controller::require_operator;
use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::{Button, Card, Command, Field, Form, Meter, Page, Part, Table, Tile, Value};
use crate::visit::{Role, Visit};

const PATH: &str = "/projects";

/// The field, its label, its flag, and its place in a quota.
type Limit = (
    &'static str,
    &'static str,
    &'static str,
    fn(&mut Quota) -> &mut u64,
);

const LIMITS: [Limit; 9] = [
    ("instances", "Instances", "--instances", |it| {
        &mut it.instances
    }),
    ("vcpus", "vCPUs", "--vcpus", |it| &mut it.vcpus),
    ("memory_mib", "Memory", "--memory-mib", |it| {
        &mut it.memory_mib
    }),
    ("disk_mib", "Disk", "--disk-mib", |it| &mut it.disk_mib),
    ("ssh_keys", "SSH keys", "--ssh-keys", |it| &mut it.ssh_keys),
    ("images", "Images", "--images", |it| &mut it.images),
    ("image_mib", "Image files", "--image-mib", |it| {
        &mut it.image_mib
    }),
    ("addresses", "Addresses", "--addresses", |it| {
        &mut it.addresses
    }),
    ("exposed_ports", "Exposed ports", "--exposed-ports", |it| {
        &mut it.exposed_ports
    }),
];

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list).menu(Menu::Cluster, 60, "Projects"),
        Route::action("/projects/create", create_form, create),
        Route::action("/projects/{id}/quota", quota_form, set_quota),
    ]
}

/// The page's project for an empty name.
pub async fn get(visit: &Visit, project: String) -> Result<Project> {
    let request = GetProjectRequest { project };
    visit.client.call("show project", request).await
}

fn used(usage: &Usage) -> String {
    let used = (usage.text)(usage.used);
    match usage.limit {
        UNLIMITED => used,
        limit => format!("{used} of {}", (usage.text)(limit)),
    }
}

pub fn meters(project: &Project) -> Part {
    let meter = |it: Usage| match it.limit {
        UNLIMITED => Meter::new(
            capitalized(it.name),
            it.used,
            None,
            used(&it) + " used (no limit)",
        ),
        limit => Meter::new(capitalized(it.name), it.used, Some(limit), used(&it)),
    };
    Part::Meters(quota::usage(project).map(meter).into())
}

fn quota_button(visit: &Visit, project: &Project) -> Button {
    let path = format!("{PATH}/{}/quota", segment(&project.id));
    visit.button(Role::ClusterAdmin, "Set quota", path)
}

async fn list(visit: Visit) -> Result<Page> {
    let request = GetReportRequest {
        grouping: ReportGrouping::Project.into(),
        all_projects: true,
        ..Default::default()
    };
    let report = nube_client::bill::report(&visit.client, request).await?;
    let request = ListProjectsRequest::default();
    let list = visit.list("list projects", request).await?;
    let money = |nanos| Value::from(cost(nanos, &report.currency));
    let revenue = list.projects.iter().map(|project| {
        let row = report.rows.iter().find(|it| it.key == project.id);
        listed_cost(row.map_or(0, |it| it.amount_nanos), &report.currency).into()
    });
    let actions = list
        .projects
        .iter()
        .map(|it| Value::buttons([quota_button(&visit, it)]));
    let table = Table::of("Projects", &list.projects)
        .column(">This month", revenue)
        .column("Actions", actions)
        .paged(&visit, &list.next_page_token);
    let net = report.total_nanos.saturating_add(report.adjustment_nanos);
    let tiles = Part::Tiles(vec![
        Tile::new(
            "Usage this month",
            money(report.total_nanos).detail("At list prices"),
        ),
        Tile::new(
            "Revenue",
            money(net).detail("After adjustments, without VAT"),
        ),
        Tile::new(
            "Forecast",
            money(report.forecast_nanos).detail("For the whole month"),
        ),
    ]);
    let create = visit.button(Role::ClusterAdmin, "Create a project", "/projects/create");
    Ok(Page::new("Projects")
        .summary("Each project's use of its quota, and its usage at list prices.")
        .button(create.primary())
        .card(Card::untitled().with(tiles))
        .card(Card::untitled().with(table))
        .command(Command::new("project list"))
        .watch_cluster(&["project"])
        .every(30))
}

async fn create_form(visit: Visit) -> Result<Form> {
    require_operator(&visit).await?;
    let name = Field::new_name("acme");
    let user = Field::text("user", "First user")
        .required()
        .example("alice")
        .help("A new user, who becomes the project's admin.")
        .flag("--user");
    Ok(
        Form::new("Create a project", "Create project", "project onboard")
            .summary("The project gets the default quota, and its first user an access key.")
            .parent("Projects", PATH)
            .field(name)
            .field(user)
            .field(access_key::lifetime_field()),
    )
}

async fn create(visit: Visit) -> Result<Done> {
    let request = OnboardProjectRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        user: visit.get("user"),
        quota: None,
        ttl_seconds: access_key::lifetime_seconds(&visit)?,
        ..Default::default()
    };
    let made = visit.client.call("onboard", request).await?;
    let project = made.project.unwrap_or_default();
    let key = access_key::secret(&made.access_key.unwrap_or_default(), &made.token);
    Ok(Done::show(
        Page::new(&project.name)
            .summary("Send the token to the user privately. It logs in to this console.")
            .parent("Projects", PATH)
            .button(quota_button(&visit, &project))
            .card(key),
    ))
}

fn is_size(field: &str) -> bool {
    field.ends_with("_mib")
}

async fn quota_form(visit: Visit) -> Result<Form> {
    require_operator(&visit).await?;
    let project = get(&visit, visit.parameter("id")).await?;
    let field = |(name, label, flag, place): Limit| {
        let now = match *place(&mut project.quota.unwrap_or_default()) {
            UNLIMITED => "unlimited".to_owned(),
            limit if is_size(name) => mib(limit),
            limit => limit.to_string(),
        };
        Field::text(name, label).initially(now).flag(flag)
    };
    let command = Command::new("project quota").argument(&project.name);
    let form = Form::new(format!("Quota of {}", project.name), "Set quota", command)
        .summary("Each limit is a number, a size or `unlimited`. Existing resources are kept.")
        .parent("Projects", PATH)
        .preview(meters(&project));
    Ok(LIMITS.into_iter().map(field).fold(form, Form::field))
}

async fn set_quota(visit: Visit) -> Result<Done> {
    let project = get(&visit, visit.parameter("id")).await?;
    let mut quota = project.quota.unwrap_or_default();
    for (name, _, _, place) in LIMITS {
        let parser = match name {
            "exposed_ports" | "addresses" => quota::parse_addresses,
            _ if is_size(name) => quota::parse_size,
            _ => quota::parse_count,
        };
        if let Some(limit) = visit.parse(name, parser)? {
            *place(&mut quota) = limit;
        }
    }
    let request = SetProjectQuotaRequest {
        request_id: visit.request_id(),
        project: project.id,
        quota: Some(quota),
    };
    visit.client.call("set quota", request).await?;
    Ok(Done::go(
        PATH,
        format!("Set the quota of `{}`.", project.name),
    ))
}
