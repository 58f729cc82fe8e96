//! A person's own login: projects, password, one-time codes and terminals.

use nube_client::error::Result;
use nube_present::text::role;
use nube_proto::v1::{
    ApproveTerminalRequest, ChangeLoginSettingsRequest, GetLoginSettingsRequest, LoginSettings,
};

use crate::action::Done;
use crate::route::Route;
use crate::view::{Button, Card, Command, Control, Field, Form, Page, Part, Table, Tone, Value};
use crate::visit::{Visit, base_of};

const PATH: &str = "/account";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, show),
        Route::variant("/account/password", None, (change_form, change)),
        Route::variant("/account/totp", Some(true), (change_form, change)),
        Route::variant("/account/totp/off", Some(false), (change_form, change)),
        Route::action("/account/terminal", terminal_form, approve),
    ]
}

async fn get(visit: &Visit) -> Result<LoginSettings> {
    let request = GetLoginSettingsRequest {};
    visit.client.call("show login", request).await
}

async fn show(visit: Visit) -> Result<Page> {
    let settings = get(&visit).await?;
    let roles = visit
        .who
        .person
        .iter()
        .flat_map(|person| &person.roles)
        .filter(|membership| !membership.project_id.is_empty());
    let projects = Table::new("Projects", &["Project", "Role"]).rows(roles.map(|membership| {
        vec![
            Value::link(&membership.project_name, base_of(&membership.project_name)),
            role(membership.role()).into(),
        ]
    }));
    let (codes, switch) = match settings.totp {
        true => (
            format!(
                "On, with {} recovery codes left",
                settings.recovery_codes_left
            ),
            Button::new("Turn codes off", "/account/totp/off"),
        ),
        false => (
            "Off".to_owned(),
            Button::new("Turn codes on", "/account/totp").primary(),
        ),
    };
    let login = match settings.issuer.is_empty() {
        true => Card::new("Login")
            .button(Button::new("Change password", "/account/password"))
            .button(switch)
            .with(Part::facts([
                ("E-mail address", settings.email.into()),
                ("One-time codes", codes.into()),
            ])),
        false => Card::new("Login").with(Part::text(format!(
            "You log in through `{}`.",
            settings.issuer
        ))),
    };
    Ok(Page::new("Your account")
        .button(Button::new("Log in a terminal", "/account/terminal"))
        .card(login)
        .card(
            Card::new("Your projects")
                .with(projects.or(Part::text("Your role is in the cluster."))),
        )
        .card(super::leaving::card(&visit))
        .command(Command::new("whoami")))
}

/// `totp` turns one-time codes on or off. With `None`, the form changes the password.
async fn change_form(visit: Visit, totp: Option<bool>) -> Result<Form> {
    let settings = get(&visit).await?;
    let title = match totp {
        None => "Change password",
        Some(true) => "Turn one-time codes on",
        Some(false) => "Turn one-time codes off",
    };
    let mut form = Form::new(title, title, Command::none())
        .summary("Your other logins end.")
        .parent("Your account", PATH)
        .field(Field::new(Control::Password, "password", "Current password").required());
    if totp.is_none() {
        form = form.field(
            Field::new(Control::Password, "new_password", "New password")
                .required()
                .help("At least 10 characters."),
        );
    } else if !settings.totp_secret.is_empty() {
        let label = "QR code of the secret".to_owned();
        let svg = nube_present::qr::svg(&settings.totp_uri).unwrap_or_default();
        form = form
            .note(Part::text(
                "Scan this code with an authenticator app, or type the secret into it.",
            ))
            .note(Part::Picture { label, svg })
            .note(Part::code("Secret", settings.totp_secret));
    }
    Ok(match settings.totp || totp.is_some() {
        true => form.field(Field::text("code", "Code from the app").required()),
        false => form,
    })
}

async fn change(visit: Visit, totp: Option<bool>) -> Result<Done> {
    let [password, new_password] =
        ["password", "new_password"].map(|name| visit.values.raw(name).to_owned());
    let request = ChangeLoginSettingsRequest {
        request_id: visit.request_id(),
        password,
        new_password,
        code: visit.get("code"),
        totp,
    };
    let codes = visit
        .client
        .call("change login", request)
        .await?
        .recovery_codes;
    if codes.is_empty() {
        return Ok(Done::go(PATH, "Saved."));
    }
    let warning =
        "Keep these codes in a safe place. Each replaces the app once. They are not shown again.";
    let card = Card::untitled()
        .note(Tone::Warning, warning)
        .with(Part::code("Recovery codes", codes.join("\n")));
    Ok(Done::show(
        Page::new("Recovery codes")
            .parent("Your account", PATH)
            .card(card),
    ))
}

async fn terminal_form(visit: Visit) -> Result<Form> {
    // The call only checks that the caller has a personal login.
    get(&visit).await?;
    let warning = "Enter only a code that `cloudctl login` shows you yourself. Its terminal acts as you for 30 days.";
    // A link must not be able to fill in somebody else's code.
    let code = Field::new(Control::Password, "code", "Code from your terminal").required();
    Ok(Form::new("Log in a terminal", "Log it in", Command::none())
        .parent("Your account", PATH)
        .warning(warning)
        .field(code))
}

async fn approve(visit: Visit) -> Result<Done> {
    let request = ApproveTerminalRequest {
        request_id: visit.request_id(),
        code: visit.get("code"),
    };
    visit.client.call("log in", request).await?;
    Ok(Done::go(
        PATH,
        "The terminal with this code logs in now. If it keeps waiting, enter the code again.",
    ))
}
