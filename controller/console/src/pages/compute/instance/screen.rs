//! A VM's screen, its thumbnail, and the passwords for it.

use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use nube_client::error::{Exit, Result};
use nube_client::guest;
use nube_present::hardware::runs_windows;
use nube_proto::v1::{
    GetPasswordRequest, GetScreenshotRequest, Instance, InstanceState, ResetPasswordRequest,
};
use nube_types::hardware::VERSION_DEVICES;

use super::{action, command, frame, get, path};
use crate::action::Done;
use crate::route::Route;
use crate::view::{Card, Field, Form, Page, Part};
use crate::visit::{Role, Visit};

/// The thumbnail has twice its width on the page, for dense displays.
const THUMBNAIL_WIDTH_MAX: u32 = 640;
/// The wait for a screenshot is short, because the page is loading until its pictures arrive.
const THUMBNAIL_WAIT: std::time::Duration = std::time::Duration::from_secs(3);
const BLANK: &str = r#"<svg xmlns="http://www.w3.org/2000/svg"/>"#;

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/instances/{id}/screen", screen),
        Route::raw("/instances/{id}/screenshot.png", |visit, _| {
            thumbnail(visit)
        }),
        Route::page("/instances/{id}/password", password),
        Route::action("/instances/{id}/reset-password", reset_form, reset),
    ]
}

/// Returns the reason why the caller cannot see the screen, if there is one.
fn obstacle(visit: &Visit, instance: &Instance) -> Option<Part> {
    let lacks_screen = instance.hardware.unwrap_or_default().version < VERSION_DEVICES;
    let text = if !visit.has(Role::MemberOrAssistant) {
        "The screen needs the member role in this project."
    } else if lacks_screen && instance.rescue_image_id.is_empty() {
        "Only VMs with hardware version 2 have one. Stop an older VM, and update its version."
    } else {
        return None;
    };
    Some(Part::empty("No screen", text, None))
}

pub fn card(visit: &Visit, instance: &Instance) -> Card {
    let part = obstacle(visit, instance).unwrap_or_else(|| match instance.state() {
        InstanceState::Running => Part::Thumbnail(path(instance, "")),
        _ => Part::text("The server is not running."),
    });
    let reset = action(visit, instance, "Set a password", "/reset-password");
    let card = Card::new("Screen").half().with(part).button(reset);
    match runs_windows(instance) {
        true => card.button(action(visit, instance, "Show the password", "/password")),
        false => card,
    }
}

/// Shows the screen, also of a stopped VM, so that its boot can be seen from the start.
async fn screen(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let screen = Part::Screen(path(&instance, "/terminal/socket?mode=screen"));
    let card = Card::untitled().with(obstacle(&visit, &instance).unwrap_or(screen));
    Ok(frame(&visit, &instance)
        .card(card)
        .command(command("screen", &instance))
        .fixed())
}

/// Returns a screenshot, or a blank picture while the VM reboots or sleeps, or its host does not
/// answer.
async fn thumbnail(visit: Visit) -> Result<Response> {
    let request = GetScreenshotRequest {
        instance: visit.parameter("id"),
        width_max: THUMBNAIL_WIDTH_MAX,
        jpeg: false,
    };
    let is_temporary = |error: &nube_client::error::Error| {
        error.exit() == Exit::Unavailable || matches!(error.reason(), "NOT_RUNNING" | "ASLEEP")
    };
    match tokio::time::timeout(THUMBNAIL_WAIT, guest::screenshot(&visit.client, request)).await {
        Ok(Ok(picture)) => Ok(([(CONTENT_TYPE, "image/png")], picture.data).into_response()),
        Ok(Err(error)) if !is_temporary(&error) => Err(error),
        _ => Ok(([(CONTENT_TYPE, "image/svg+xml")], BLANK).into_response()),
    }
}

async fn password(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let request = GetPasswordRequest {
        instance: instance.id.clone(),
    };
    let login = visit.client.call("show password", request).await?;
    let text = format!(
        "cloudbase-init gives `{}` this password at the first boot.",
        login.user
    );
    let card = Card::new("Password")
        .with(Part::text(text))
        .with(Part::code("Password", login.password));
    Ok(frame(&visit, &instance)
        .card(card)
        .command(command("password", &instance)))
}

async fn reset_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let user = Field::text("user", "User").help("Empty for the image's login user.");
    let title = format!("Set a password in {}", instance.name);
    Ok(Form::new(
        title,
        "Set password",
        command("password --reset", &instance),
    )
    .summary("A new random password replaces the old one. The server needs a guest agent.")
    .parent(&instance.name, path(&instance, ""))
    .field(user.flag("--user")))
}

async fn reset(visit: Visit) -> Result<Done> {
    let instance = get(&visit).await?;
    let request = ResetPasswordRequest {
        instance: instance.id.clone(),
        user: visit.get("user"),
    };
    let login = visit.client.call("set password", request).await?;
    let text = format!(
        "`{}` has this password now. It is shown only once.",
        login.user
    );
    let card = Card::new("Password")
        .with(Part::text(text))
        .with(Part::code("Password", login.password));
    Ok(Done::show(frame(&visit, &instance).card(card)))
}
