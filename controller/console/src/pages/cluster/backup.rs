//! The schedule of the cluster's own backups, for operators.

use nube_client::error::Result;
use nube_present::resource::storage::backup::{interval, parse_interval};
use nube_present::view::View;
use nube_proto::v1::{
    ClusterBackupSchedule, GetClusterBackupScheduleRequest, SetClusterBackupScheduleRequest,
};

use crate::action::Done;
use crate::pages::cluster::controller::require_operator;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Control, Field, Form, Page};
use crate::visit::{Role, Visit};

const TITLE: &str = "Cluster backups";
const PATH: &str = "/cluster-backups";
const FORM_PATH: &str = "/cluster-backups/schedule";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, show).menu(Menu::Cluster, 25, TITLE),
        Route::action(FORM_PATH, form, set),
    ]
}

async fn get(visit: &Visit) -> Result<ClusterBackupSchedule> {
    require_operator(visit).await?;
    visit
        .client
        .call(
            "show the backup schedule",
            GetClusterBackupScheduleRequest {},
        )
        .await
}

async fn show(visit: Visit) -> Result<Page> {
    let schedule = get(&visit).await?;
    Ok(Page::new(TITLE)
        .summary("The cluster's state, its images and its disk backups, copied to another place.")
        .button(visit.button(Role::ClusterAdmin, "Set the schedule", FORM_PATH))
        .card(Card::new("Schedule").with(schedule.details()))
        .command(Command::new("cluster backup-schedule")))
}

async fn form(visit: Visit) -> Result<Form> {
    let current = get(&visit).await?;
    let is_new = current.target.is_empty();
    let mut encrypt = Field::checkbox("encrypted", "Encrypt the backups")
        .help("Otherwise, anyone who can read the target can read the tenants' disks.")
        .flag("--encrypt");
    let mut every = Field::text("every_seconds", "Every")
        .help("The default is `6h`.")
        .flag("--every");
    let mut keep = Field::text("keep", "Backups to keep")
        .help("The default is 28.")
        .flag("--keep");
    if is_new || current.encrypted {
        encrypt = encrypt.initially("on");
    }
    if !is_new {
        every = every.initially(interval(current.every_seconds));
        keep = keep.initially(current.keep);
    }
    let mut form = Form::new("Set the schedule", "Save and back up", Command::new("cluster backup-schedule set"))
        .parent(TITLE, PATH)
        .warning("A restore needs `cluster.secret`, which is in no backup. Copy it from a controller to a safe place.");
    if current.paused {
        form = form.warning("Saving ends the pause. Never do that in a test restore, because it expires the real backups.");
    }
    let fields = [
        Field::text("target", "Target")
            .example("s3://backups/nube")
            .help("A bucket, or a directory on the controllers.")
            .initially(&current.target)
            .required()
            .argument(),
        encrypt,
        Field::text("s3_endpoint", "S3 endpoint")
            .example("https://s3.example.com")
            .initially(&current.s3_endpoint)
            .flag("--s3-endpoint"),
        Field::text("s3_access_key_id", "S3 access key ID")
            .help("Leave it empty to keep the stored key."),
        Field::new(
            Control::Password,
            "s3_secret_access_key",
            "S3 secret access key",
        ),
        Field::text("s3_region", "S3 region")
            .initially(&current.s3_region)
            .flag("--s3-region")
            .advanced(),
        every,
        keep,
    ];
    Ok(fields.into_iter().fold(form, Form::field))
}

async fn set(visit: Visit) -> Result<Done> {
    let request = SetClusterBackupScheduleRequest {
        request_id: visit.request_id(),
        target: visit.get("target"),
        encrypted: Some(visit.is_checked("encrypted")),
        s3_endpoint: visit.get("s3_endpoint"),
        s3_region: visit.get("s3_region"),
        s3_access_key_id: visit.get("s3_access_key_id"),
        s3_secret_access_key: visit.get("s3_secret_access_key"),
        every_seconds: visit.parse("every_seconds", parse_interval)?.unwrap_or(0),
        keep: visit.number("keep")?.unwrap_or(0),
        s3_checksums: None,
    };
    visit
        .client
        .call("set the backup schedule", request)
        .await?;
    Ok(Done::go(PATH, "Saved. A backup has begun."))
}
