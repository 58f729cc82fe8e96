//! The site's settings and its mail, for the owner.

use nube_client::error::{Error, Result};
use nube_present::view::View;
use nube_proto::v1::{
    DiscardMailRequest, GetSiteRequest, IdentityProvider, ListMailRequest, MailServer,
    RetryMailRequest, Site, TestMailRequest, UpdateSiteRequest,
};

use crate::action::Done;
use crate::pages::billing::party;
use crate::pages::cluster::event;
use crate::pages::identity::project_member;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Card, Command, Control, Field, Form, Page, Part, Table};
use crate::visit::{Role, Visit};

const PATH: &str = "/site";
const TITLE: &str = "Site and mail";

#[derive(Clone, Copy)]
enum Section {
    Profile,
    Mail,
    Provider,
}

#[derive(Clone, Copy)]
enum MailAction {
    Test,
    Retry,
    Discard,
}

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, show).menu(Menu::Business, 50, TITLE),
        Route::variant("/site/profile", Section::Profile, (form, save)),
        Route::variant("/site/mail", Section::Mail, (form, save)),
        Route::variant("/site/provider", Section::Provider, (form, save)),
        Route::variant(
            "/site/mail/test",
            MailAction::Test,
            (mail_form, submit_mail),
        ),
        Route::variant(
            "/site/mail/{id}/retry",
            MailAction::Retry,
            (mail_form, submit_mail),
        ),
        Route::variant(
            "/site/mail/{id}/discard",
            MailAction::Discard,
            (mail_form, submit_mail),
        ),
    ]
}

pub async fn get(visit: &Visit) -> Result<Site> {
    visit.client.call("show site", GetSiteRequest {}).await
}

async fn show(visit: Visit) -> Result<Page> {
    let (site, details, list) = tokio::try_join!(
        get(&visit),
        party::get(&visit),
        visit.list("list mail", ListMailRequest::default())
    )?;
    let button =
        |label, rest: &str| visit.button(Role::ClusterAdmin, label, format!("{PATH}/{rest}"));
    let card = |title, rest| Card::new(title).half().button(button("Edit", rest));
    let mut facts = site.details();
    let mail = facts.take(&["mail server", "sender", "reminders", "failing mail"]);
    let provider = facts.take(&["provider", "client", "redirect", "roles"]);
    let table = Table::with_actions("Mail", &list.mail, |message| {
        [
            button("Retry", &format!("mail/{}/retry", message.id)),
            button("Discard", &format!("mail/{}/discard", message.id)),
        ]
    });
    Ok(Page::new(TITLE)
        .summary("How your customers reach the service, and how it reaches them.")
        .button(Button::new("Refused logins", event::cluster_path("login")))
        .card(card("Name and address", "profile").with(facts))
        .card(
            card("Seller", "seller")
                .with(party::facts(details.seller.and_then(|seller| seller.party))),
        )
        .card(
            card("Mail server", "mail")
                .button(button("Send a test", "mail/test"))
                .with(mail),
        )
        .card(card("Single sign-on", "provider").with(provider))
        .card(
            Card::new("Undelivered mail").with(
                table
                    .paged_in_order(&visit, &list.next_page_token)
                    .or(Part::text("All mail is delivered.")),
            ),
        )
        .command(Command::new("site show"))
        .every(5))
}

fn profile_form(site: Site) -> Form {
    let profile = site.profile.unwrap_or_default();
    let acme = "`letsencrypt`, or the URL of an ACME directory. This accepts the authority's terms. Port 443 of the address must lead to the controllers.";
    Form::new("Name and address", "Save", "site set")
        .field(
            Field::text("name", "Name of the service")
                .required()
                .initially(profile.name)
                .flag("--name"),
        )
        .field(
            Field::text("support", "Support contact")
                .example("support@example.com")
                .initially(profile.support)
                .flag("--support"),
        )
        .field(
            Field::text("url", "Address")
                .example("https://cloud.example.com")
                .help("Links in mail use it.")
                .initially(site.url)
                .flag("--url"),
        )
        .field(
            Field::text("acme", "Certificate from")
                .help(acme)
                .initially(site.acme)
                .flag("--acme"),
        )
        .field(Field::new(Control::Picture, "logo", "Logo").help("A PNG file of at most 64 KiB."))
        .field(
            Field::checkbox("no_logo", "Remove the logo")
                .advanced()
                .flag("--no-logo"),
        )
}

fn server_form(server: MailServer) -> Form {
    let url_help = "`smtp://` uses STARTTLS, `smtps://` TLS, and `smtp+plain://` neither. Empty \
                    turns mail off.";
    Form::new("Mail server", "Save", "site mail")
        .summary("It sends invitations, invoices, reminders and warnings.")
        .field(
            Field::text("url", "Server")
                .example("smtp://mail.example.com:587")
                .help(url_help)
                .initially(server.url)
                .needed_argument(),
        )
        .field(
            Field::text("from", "Sender's address")
                .initially(server.from)
                .flag("--from"),
        )
        .field(
            Field::text("user", "User")
                .initially(server.user)
                .flag("--user"),
        )
        .field(
            Field::new(Control::Password, "password", "Password")
                .help("Empty keeps it. The command takes `--password-file`."),
        )
        .field(
            Field::checkbox("no_reminders", "Send no reminders of overdue invoices")
                .initially(if server.no_reminders { "1" } else { "" })
                .flag("--no-reminders"),
        )
}

fn provider_form(url: &str, provider: IdentityProvider) -> Form {
    let summary = format!(
        "Register an OpenID Connect client with refresh tokens and the redirect URI \
         `{url}/login/callback`."
    );
    Form::new("Single sign-on", "Save", "site oidc")
        .summary(summary)
        .field(
            Field::text("issuer", "Issuer")
                .example("https://id.example.com")
                .help("Empty removes the provider, which locks its people out.")
                .initially(provider.issuer)
                .needed_argument(),
        )
        .field(
            Field::text("client_id", "Client ID")
                .initially(provider.client_id)
                .flag("--client-id"),
        )
        .field(
            Field::new(Control::Password, "client_secret", "Client secret")
                .help("Empty keeps it. The command takes `--secret-file`."),
        )
        .field(
            Field::new(Control::Area, "roles", "Roles of groups")
                .example("developers=web:member")
                .help("One `GROUP=PROJECT:ROLE` per line, or `GROUP=ROLE` for the cluster.")
                .initially(provider.roles.join("\n"))
                .flag("--role"),
        )
        .field(
            Field::text("groups_claim", "Claim with the groups")
                .advanced()
                .initially(provider.groups_claim)
                .flag("--groups-claim"),
        )
        .field(Field::new(Control::Hidden, "check_seconds", "").initially(provider.check_seconds))
}

async fn form(visit: Visit, section: Section) -> Result<Form> {
    let site = get(&visit).await?;
    let form = match section {
        Section::Profile => profile_form(site),
        Section::Mail => server_form(site.mail.unwrap_or_default()),
        Section::Provider => provider_form(&site.url, site.provider.unwrap_or_default()),
    };
    Ok(form.parent(TITLE, PATH))
}

async fn save(visit: Visit, section: Section) -> Result<Done> {
    let mut request = UpdateSiteRequest {
        request_id: visit.request_id(),
        ..Default::default()
    };
    match section {
        Section::Profile => {
            request.name = Some(visit.get("name"));
            request.support = Some(visit.get("support"));
            request.url = Some(visit.get("url"));
            request.acme = Some(visit.get("acme"));
            let logo = hex::decode(visit.get("logo"))
                .map_err(|_| Error::invalid("logo", "Choose the file again."))?;
            // `None` keeps the logo, and an empty one removes it.
            request.logo = (!logo.is_empty() || visit.is_checked("no_logo")).then(|| logo.into());
        }
        Section::Mail => {
            request.mail = Some(MailServer {
                url: visit.get("url"),
                from: visit.get("from"),
                user: visit.get("user"),
                password: visit.values.raw("password").into(),
                no_reminders: visit.is_checked("no_reminders"),
            })
        }
        Section::Provider => {
            request.provider = Some(IdentityProvider {
                issuer: visit.get("issuer"),
                client_id: visit.get("client_id"),
                client_secret: visit.get("client_secret"),
                groups_claim: visit.get("groups_claim"),
                roles: nube_types::text::content_lines(&visit.get("roles"))
                    .map(|(_, line)| line.to_owned())
                    .collect(),
                check_seconds: visit.number("check_seconds")?.unwrap_or(0),
                redirect_uri: String::new(),
            })
        }
    }
    visit.client.call("change site", request).await?;
    Ok(Done::go(PATH, "Saved."))
}

async fn mail_form(visit: Visit, action: MailAction) -> Result<Form> {
    // The call only checks that the caller may see the site's settings.
    get(&visit).await?;
    let about = |subcommand| Command::new(subcommand).argument(visit.parameter("id"));
    let form = match action {
        MailAction::Test => Form::new("Send a test message", "Send", "mail test")
            .field(project_member::email_field()),
        MailAction::Retry => Form::new("Retry the message", "Retry", about("mail retry"))
            .summary("It goes to the addresses that its project has now."),
        MailAction::Discard => Form::new("Discard the message", "Discard", about("mail discard"))
            .summary("It will not be sent.")
            .danger(),
    };
    Ok(form.parent(TITLE, PATH))
}

async fn submit_mail(visit: Visit, action: MailAction) -> Result<Done> {
    let client = &visit.client;
    let request_id = visit.request_id();
    let mail = visit.parameter("id");
    let queued = "Queued. It is listed below until it is delivered.";
    let notice = match action {
        MailAction::Test => {
            let email = visit.get("email");
            let request = TestMailRequest { request_id, email };
            client.call("mail", request).await.map(|_| queued)
        }
        MailAction::Retry => client
            .call("mail", RetryMailRequest { request_id, mail })
            .await
            .map(|_| queued),
        MailAction::Discard => client
            .call("mail", DiscardMailRequest { request_id, mail })
            .await
            .map(|_| "Discarded."),
    };
    Ok(Done::go(PATH, notice?))
}
