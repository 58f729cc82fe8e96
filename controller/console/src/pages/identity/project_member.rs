//! The members of a project, and its invitations.

use nube_client::error::{Error, Exit, Result};
use nube_present::resource::identity::principal::{Member, title};
use nube_present::text::minute;
use nube_proto::v1::{
    AccessRole, CancelInvitationRequest, CreateResetLinkRequest, GetPrincipalRequest,
    InviteRequest, ListInvitationsRequest, ListPrincipalsRequest, RemoveUserRequest,
    ResetCodesRequest, SetRoleRequest,
};

use super::access_key::{self, chosen_role};
use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Field, Form, Page, Part, Table, Tone};
use crate::visit::{Role, Visit};

const PATH: &str = "/members";

#[derive(Clone, Copy)]
enum Change {
    Role,
    Remove,
    Reset,
    ResetCodes,
}

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list).menu(Menu::Access, 10, "Members"),
        Route::action("/members/invite", invite_form, invite),
        Route::action("/members/{id}/cancel", cancel_form, cancel),
        Route::variant("/members/{id}/role", Change::Role, (change_form, change)),
        Route::variant(
            "/members/{id}/remove",
            Change::Remove,
            (change_form, change),
        ),
        Route::variant("/members/{id}/reset", Change::Reset, (change_form, change)),
        Route::variant(
            "/members/{id}/reset-codes",
            Change::ResetCodes,
            (change_form, change),
        ),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let request = ListPrincipalsRequest::default();
    let principals = visit.client.all("list members", request).await?.principals;
    let button =
        |label, id: &str, verb| visit.button(Role::Admin, label, format!("{PATH}/{id}/{verb}"));
    let actions = |Member(member, _): &Member<'_>| {
        let is_caller = visit
            .who
            .actor
            .split_once('/')
            .is_some_and(|(_kind, name)| name == member.name);
        let is_from_provider = !member.issuer.is_empty();
        let change_button = |label, verb| {
            visit
                .button(Role::Admin, label, format!("{PATH}/{}/{verb}", member.id))
                .disabled_if(is_caller, "Another admin can do this")
                .disabled_if(is_from_provider, "The identity provider sets this role")
        };
        let mut buttons = vec![
            change_button("Change role", "role"),
            change_button("Remove", "remove"),
        ];
        let has_password = !member.email.is_empty() && !is_from_provider;
        if visit.has(Role::ClusterAdmin) && has_password {
            buttons.push(button("Reset password", &member.id, "reset"));
            buttons.push(button("Reset codes", &member.id, "reset-codes"));
        }
        buttons
    };
    let members = Member::all(&principals, &visit.who.project_id);
    let table = Table::with_actions("Members", &members, actions);
    let page = Page::new("Members")
        .summary("Who can use this project. Only its admins see everybody.")
        .button(
            visit
                .button(Role::Admin, "Invite a colleague", "/members/invite")
                .primary(),
        )
        .card(Card::untitled().with(table.or(Part::text("This project has no members yet."))))
        .command(Command::new("user list"))
        .watch(&["event"]);
    if !visit.has(Role::Admin) {
        return Ok(page);
    }
    let request = ListInvitationsRequest {};
    let invitations = visit
        .client
        .call("list invitations", request)
        .await?
        .invitations;
    let table = Table::with_actions("Invitations", &invitations, |invitation| {
        [button("Cancel", &invitation.id, "cancel")]
    });
    Ok(page
        .card(Card::new("Open invitations").with(table.or(Part::text("There are none."))))
        .card(super::leaving::card(&visit)))
}

pub fn email_field() -> Field {
    Field::text("email", "E-mail address")
        .required()
        .example("name@example.com")
        .argument()
}

fn role_field() -> Field {
    access_key::role_field(false).initially("member")
}

async fn invite_form(_: Visit) -> Result<Form> {
    Ok(Form::new("Invite a colleague", "Invite", "invite")
        .summary("The link works once, for 7 days.")
        .parent("Members", PATH)
        .field(email_field())
        .field(role_field().flag("--role")))
}

async fn invite(visit: Visit) -> Result<Done> {
    send_invitation(
        &visit,
        &visit.who.project_id,
        chosen_role(&visit)?,
        ("Members", PATH),
    )
    .await
}

/// Invites the form's e-mail address to a project. `back` is the label and path to return to.
pub async fn send_invitation(
    visit: &Visit,
    project: &str,
    role: AccessRole,
    back: (&str, &str),
) -> Result<Done> {
    let request = InviteRequest {
        request_id: visit.request_id(),
        email: visit.get("email"),
        role: role.into(),
        ..Default::default()
    };
    let invitation = visit
        .client
        .in_project(Some(project))?
        .call("invite", request)
        .await?;
    let (_, back_path) = back;
    Ok(match invitation.url.as_str() {
        "" => Done::go(
            back_path,
            format!("The invitation is on its way to {}.", invitation.email),
        ),
        url => show_link(url, invitation.expires_at_ms, back),
    })
}

/// Shows a link that was not mailed, so that the caller can pass it on.
fn show_link(url: &str, expires_at_ms: u64, (label, back): (&str, &str)) -> Done {
    let text = format!(
        "No mail was sent. Pass this link on privately. It works once, until {}.",
        minute(expires_at_ms)
    );
    Done::show(
        Page::new("The link").parent(label, back).card(
            Card::untitled()
                .note(Tone::Warning, text)
                .with(Part::code("Link", url)),
        ),
    )
}

async fn cancel_form(visit: Visit) -> Result<Form> {
    let id = visit.parameter("id");
    let request = ListInvitationsRequest {};
    let open = visit.client.call("list invitations", request).await?;
    if open
        .invitations
        .iter()
        .all(|invitation| invitation.id != id)
    {
        return Err(Error::new(Exit::NotFound, "This invitation is not open."));
    }
    let command = Command::new("user remove").argument(visit.parameter("id"));
    Ok(
        Form::new("Cancel the invitation", "End the invitation", command)
            .summary("Its link stops working.")
            .parent("Members", PATH)
            .danger(),
    )
}

async fn cancel(visit: Visit) -> Result<Done> {
    let request = CancelInvitationRequest {
        request_id: visit.request_id(),
        invitation: visit.parameter("id"),
    };
    visit.client.call("cancel invitation", request).await?;
    Ok(Done::go(PATH, "Cancelled the invitation."))
}

async fn change_form(visit: Visit, change: Change) -> Result<Form> {
    let request = GetPrincipalRequest {
        principal: visit.parameter("id"),
    };
    let member = visit.client.call("show member", request).await?;
    let form = |label, subcommand| {
        Form::new(
            format!("{label}: {}", title(&member)),
            label,
            Command::new(subcommand).argument(&member.name),
        )
        .parent("Members", PATH)
    };
    Ok(match change {
        Change::Role => form("Change role", "principal role").field(role_field().argument()),
        Change::Remove => form("Remove", "user remove")
            .summary("The member loses this project at once, and their access keys for it end.")
            .danger(),
        Change::Reset => form("Reset password", "user reset").summary(
            "You get a link that sets a new password, and ends all logins and access keys.",
        ).field(
            Field::checkbox("lock", "End the password, logins and access keys now")
                .help("Choose this if the password may be stolen. Otherwise they work until the link is used.")
                .flag("--lock"),
        ),
        Change::ResetCodes => form("Reset codes", "user reset-codes")
            .summary("The password alone then logs in. Make sure that you know who is asking.")
            .danger(),
    })
}

async fn change(visit: Visit, change: Change) -> Result<Done> {
    let request_id = visit.request_id();
    let principal = visit.parameter("id");
    let role = match change {
        Change::Role => chosen_role(&visit)?,
        Change::Remove => {
            let request = RemoveUserRequest {
                request_id,
                user: principal,
            };
            let notes = visit.client.call("remove user", request).await?.notes;
            let sentences = notes
                .iter()
                .map(|note| format!(" {}.", nube_present::text::capitalized(note)));
            return Ok(Done::go(
                PATH,
                format!("Removed.{}", sentences.collect::<String>()),
            ));
        }
        Change::ResetCodes => {
            let request = ResetCodesRequest {
                request_id,
                principal,
            };
            visit.client.call("reset codes", request).await?;
            return Ok(Done::go(PATH, "Turned off the one-time codes."));
        }
        Change::Reset => {
            let request = CreateResetLinkRequest {
                request_id,
                principal,
                lock: visit.is_checked("lock"),
            };
            let reset = visit.client.call("reset", request).await?;
            return Ok(show_link(
                &reset.url,
                reset.expires_at_ms,
                ("Members", PATH),
            ));
        }
    };
    let request = SetRoleRequest {
        request_id,
        principal,
        project: visit.who.project_id.clone(),
        role: role.into(),
    };
    visit.client.call("set role", request).await?;
    Ok(Done::go(PATH, "Saved."))
}
