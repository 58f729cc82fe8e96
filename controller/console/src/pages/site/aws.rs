//! The aliases for AWS tools, for operators.

use nube_client::error::{Error, Result};
use nube_proto::v1::{AwsSettings, GetAwsSettingsRequest, UpdateAwsSettingsRequest};

use crate::action::Done;
use crate::pages::cluster::controller::require_operator;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Choice, Command, Field, Form, Page, Part, Table, Value};
use crate::visit::{Role, Visit};

const TITLE: &str = "AWS aliases";
const KINDS: [&str; 3] = ["zone", "owner", "image"];

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/aws", show).menu(Menu::Cluster, 40, TITLE),
        Route::action("/aws/alias", alias_form, alias),
    ]
}

async fn show(visit: Visit) -> Result<Page> {
    require_operator(&visit).await?;
    let request = GetAwsSettingsRequest {};
    let settings = visit.client.call("show AWS settings", request).await?;
    let rows = KINDS
        .into_iter()
        .zip([settings.zones, settings.owners, settings.images])
        .flat_map(|(kind, aliases)| {
            aliases
                .into_iter()
                .map(move |(alias, target)| vec![Value::code(alias), kind.into(), target.into()])
        });
    let empty = Part::empty(
        "No aliases yet",
        "`cloudctl aws prepare` adds the common ones.",
        None,
    );
    Ok(Page::new(TITLE)
        .summary("The names that AWS tools expect for your zones, projects and images.")
        .button(visit.button(Role::ClusterAdmin, "Set an alias", "/aws/alias"))
        .card(
            Card::untitled().with(
                Table::new(TITLE, &["Alias", "Kind", "Target"])
                    .rows(rows)
                    .or(empty),
            ),
        )
        .command(Command::new("aws alias")))
}

async fn alias_form(visit: Visit) -> Result<Form> {
    require_operator(&visit).await?;
    let removes = visit.is_checked("alias") && !visit.is_checked("target");
    Ok(Form::new(
        "Set an alias",
        "Set alias",
        Command::new("aws alias").switch("--remove", removes),
    )
    .parent(TITLE, "/aws")
    .field(
        Field::select("kind", "Kind", KINDS.map(Choice::plain))
            .initially(KINDS[0])
            .required()
            .argument(),
    )
    .field(
        Field::text("alias", "Alias")
            .example("eu-west-1a")
            .help("A zone's name or letter, an image owner, or an SSM parameter.")
            .required()
            .argument(),
    )
    .field(
        Field::text("target", "Target")
            .help("Your zone, project or image. Leave it empty to remove the alias.")
            .argument(),
    ))
}

async fn alias(visit: Visit) -> Result<Done> {
    let mut settings = AwsSettings::default();
    let aliases = match visit.get("kind").as_str() {
        "zone" => &mut settings.zones,
        "owner" => &mut settings.owners,
        "image" => &mut settings.images,
        _ => return Err(Error::invalid("kind", "Choose zone, owner or image.")),
    };
    aliases.insert(visit.get("alias"), visit.get("target"));
    let request = UpdateAwsSettingsRequest {
        request_id: visit.request_id(),
        settings: Some(settings),
    };
    visit.client.call("change AWS settings", request).await?;
    Ok(Done::go("/aws", "Saved."))
}
