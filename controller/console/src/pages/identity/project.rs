//! Projects, for operators: quota, revenue and onboarding.

use nube_client::error::Result;
use nube_present::quota::{self, UNLIMITED, Usage};
use nube_present::text::{capitalized, mib};
use nube_proto::v1::{
    GetProjectRequest, GetReportRequest, ListProjectsRequest, OnboardProjectRequest, Project,
    Quota, ReportGrouping, SetProjectQuotaRequest,
};

use super::access_key;
use crate::action::Done;
use crate::pages::billing::bill::cost;
use crate::pages::cluster::controller::require_operator;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::values::segment;
use crate::view::for_browser;
use crate::view::{
    Button, Card, Command, Field, Form, Heading, Meter, Page, Part, Table, Tile, Value,
};
use crate::visit::{Role, Visit};

const PATH: &str = "/projects";

/// A limit's field name, its label, its flag, and the function that finds it in a quota.
type Limit = (
    &'static str,
    &'static str,
    &'static str,
    fn(&mut Quota) -> &mut u64,
);

const LIMITS: [Limit; 11] = [
    ("instances", "Servers", "--instances", |quota| {
        &mut quota.instances
    }),
    ("vcpus", "vCPUs", "--vcpus", |quota| &mut quota.vcpus),
    ("memory_mib", "Memory", "--memory-mib", |quota| {
        &mut quota.memory_mib
    }),
    ("disk_mib", "Disk", "--disk-mib", |quota| {
        &mut quota.disk_mib
    }),
    ("ssh_keys", "SSH keys", "--ssh-keys", |quota| {
        &mut quota.ssh_keys
    }),
    ("images", "Images", "--images", |quota| &mut quota.images),
    ("image_mib", "Image files", "--image-mib", |quota| {
        &mut quota.image_mib
    }),
    ("addresses", "Addresses", "--addresses", |quota| {
        &mut quota.addresses
    }),
    (
        "exposed_ports",
        "Exposed ports",
        "--exposed-ports",
        |quota| &mut quota.exposed_ports,
    ),
    ("names", "Web addresses", "--names", |quota| {
        &mut quota.names
    }),
    ("devices", "GPUs and other devices", "--devices", |quota| {
        &mut quota.devices
    }),
];

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list).menu(Menu::Cluster, 60, "Projects"),
        Route::action("/projects/create", create_form, create),
        Route::action("/projects/{id}/quota", quota_form, set_quota),
    ]
}

/// Returns a project. An empty name stands for the page's project.
pub async fn get(visit: &Visit, project: String) -> Result<Project> {
    let request = GetProjectRequest { project };
    visit.client.call("show project", request).await
}

/// The reason of a button that [`allows_no_images`] disables.
pub const NO_IMAGES: &str = "The project's quota allows no snapshots or images";

/// Returns whether the quota refuses every snapshot, clone and template, as a student's does by default.
pub async fn allows_no_images(visit: &Visit) -> Result<bool> {
    // Only a member's buttons are enabled at all, and an assistant may not read the project.
    if !visit.has(Role::Member) {
        return Ok(false);
    }
    let quota = get(visit, String::new()).await?.quota;
    Ok(quota.is_some_and(|quota| quota.images == 0))
}

fn usage_text(usage: &Usage) -> String {
    let used = (usage.text)(usage.used);
    match usage.limit {
        UNLIMITED => used,
        limit => format!("{used} of {}", (usage.text)(limit)),
    }
}

pub fn meters(project: &Project) -> Part {
    let meter = |usage: Usage| match usage.limit {
        UNLIMITED => Meter::new(
            capitalized(&for_browser(usage.name)),
            usage.used,
            None,
            usage_text(&usage) + " used (no limit)",
        ),
        limit => Meter::new(
            capitalized(&for_browser(usage.name)),
            usage.used,
            Some(limit),
            usage_text(&usage),
        ),
    };
    Part::Meters(quota::usage(project).into_iter().map(meter).collect())
}

pub fn quota_button(visit: &Visit, project: &Project) -> Button {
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
        let row = report.rows.iter().find(|row| row.key == project.id);
        cost(row.map_or(0, |row| row.amount_nanos), &report.currency).into()
    });
    let actions = list
        .projects
        .iter()
        .map(|project| Value::buttons([quota_button(&visit, project)]));
    let table = Table::from_views("Projects", &list.projects)
        .column(Heading::right("This month"), revenue)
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
    let onboarded = visit.client.call("onboard", request).await?;
    let project = onboarded.project.unwrap_or_default();
    let key = access_key::secret(&onboarded.access_key.unwrap_or_default(), &onboarded.token);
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
    let field = |(name, label, flag, limit_in): Limit| {
        let current = match *limit_in(&mut project.quota.unwrap_or_default()) {
            UNLIMITED => "unlimited".to_owned(),
            0 => "0".to_owned(),
            limit if is_size(name) => mib(limit),
            limit => limit.to_string(),
        };
        Field::text(name, label).initially(current).flag(flag)
    };
    let command = Command::new("project quota").argument(&project.name);
    let form = Form::new(format!("Quota of {}", project.name), "Set quota", command)
        .summary("Each limit is a number, a size or `unlimited`, and an empty one stays. Existing resources are kept.")
        .parent("Projects", PATH)
        .preview(meters(&project));
    Ok(LIMITS.into_iter().map(field).fold(form, Form::field))
}

async fn set_quota(visit: Visit) -> Result<Done> {
    let project = get(&visit, visit.parameter("id")).await?;
    let mut quota = project.quota.unwrap_or_default();
    for (name, _, _, limit_in) in LIMITS {
        let parser = match name {
            _ if is_size(name) => quota::parse_size,
            _ => quota::parse_count,
        };
        if let Some(limit) = visit.parse(name, parser)? {
            *limit_in(&mut quota) = limit;
        }
    }
    let request = SetProjectQuotaRequest {
        request_id: visit.request_id(),
        project: project.id,
        quota: Some(quota),
        fields: quota::fields_to_set(&project.quota.unwrap_or_default(), &quota),
    };
    visit.client.call("set quota", request).await?;
    Ok(Done::go(
        PATH,
        format!("Set the quota of `{}`.", project.name),
    ))
}
