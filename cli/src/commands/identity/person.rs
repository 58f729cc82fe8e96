//! `invite` and the `user` commands.

use clap::{Args, Subcommand};
use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::resource::identity::principal::Member;
use nube_present::text::{escape, minute, plural};
use nube_proto::v1::{
    AccessRole, ConfirmPersonRequest, CreateProjectRequest, CreateResetLinkRequest, InviteRequest,
    ListInvitationsRequest, ListPrincipalsRequest, ListPrincipalsResponse, RemoveUserRequest,
    ResetCodesRequest,
};

use super::principal::args::KeyRole;
use super::whoami;
use crate::commands::App;

/// Invite a person to the project, by e-mail or with a printed link.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl invite colleague@example.com
  cloudctl invite customer@example.com --new-project acme")]
pub struct Invite {
    /// With --print and no address, the link is for any address.
    #[arg(required_unless_present = "print", value_parser = nube_types::email::parse)]
    pub email: Option<String>,

    /// Default: member; admin of a new project; operator of the cluster.
    #[arg(long, value_enum)]
    pub role: Option<KeyRole>,

    /// Create this project for the person. Requires the cluster admin role.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["cluster", "role"])]
    pub new_project: Option<String>,

    /// Give a role in the cluster. Requires the cluster admin role.
    #[arg(long)]
    pub cluster: bool,

    /// Print the link although there is a mail server. Requires the cluster admin role.
    #[arg(long)]
    pub print: bool,
}

#[derive(Debug, Subcommand)]
pub enum User {
    /// List the project's members.
    #[command(visible_alias = "ls")]
    List,
    /// List the open invitations.
    Invitations,
    /// Remove a member from the project, with their access keys, or cancel an invitation.
    #[command(visible_alias = "rm")]
    Remove {
        /// E-mail address, name or id.
        user: String,
    },
    /// Print a link that sets a new password. Requires the cluster admin role.
    Reset {
        /// E-mail address, name or id.
        user: String,
        /// The password was stolen: end it now, with the person's logins and access keys.
        #[arg(long)]
        lock: bool,
    },
    /// Turn off a person's one-time codes. Requires the cluster admin role.
    ResetCodes {
        /// E-mail address, name or id.
        user: String,
    },
    /// Let people log in again after a restore. Requires the cluster admin role.
    Confirm {
        /// E-mail addresses, names or ids.
        #[arg(required_unless_present = "all")]
        users: Vec<String>,
        /// Everybody who waits for it.
        #[arg(long, conflicts_with = "users")]
        all: bool,
    },
}

fn link(url: &str, expires_at_ms: u64) -> String {
    format!(
        "{}\nPass this link on privately. It works once, until {}.",
        escape(url),
        minute(expires_at_ms)
    )
}

pub async fn invite(app: &App, mut client: Client, args: Invite) -> Result<()> {
    let mut role = if args.cluster {
        AccessRole::Operator
    } else {
        AccessRole::Member
    };
    let mut retry_hint = None;
    if let Some(name) = args.new_project {
        client.allow_mutations(2)?;
        let request = CreateProjectRequest {
            request_id: client.request_id(),
            name,
            ..Default::default()
        };
        let project = client.call("create project", request).await?;
        client = client.in_project(Some(&project.id))?;
        role = AccessRole::Admin;
        retry_hint = Some(format!(
            "the project was created; continue with `--project {} --role admin`",
            project.name
        ));
    }
    let request = InviteRequest {
        request_id: client.request_id(),
        email: args.email.unwrap_or_default(),
        role: args.role.map_or(role, AccessRole::from).into(),
        cluster: args.cluster,
        print: args.print,
    };
    let invitation = client
        .call("invite", request)
        .await
        .map_err(|error| retry_hint.into_iter().fold(error, Error::hint))?;
    app.output
        .message(&invitation, |_| match invitation.url.as_str() {
            "" => format!(
                "the invitation is on its way to {}",
                escape(&invitation.email)
            ),
            url => link(url, invitation.expires_at_ms),
        })
}

pub async fn run(app: &App, client: &Client, verb: User) -> Result<()> {
    let request_id = client.request_id();
    match verb {
        User::List => list(app, client).await,
        User::Invitations => {
            let open = client
                .call("list invitations", ListInvitationsRequest {})
                .await?;
            app.output.list(&open, &open.invitations)
        }
        User::Remove { user } => {
            let request = RemoveUserRequest {
                request_id,
                user: user.clone(),
            };
            let notes = client.call("remove user", request).await?.notes;
            let text = [&[format!("removed {user}")], &notes[..]].concat();
            let lines: Vec<String> = text.iter().map(|line| escape(line)).collect();
            let answer = serde_json::json!({ "removed": user, "notes": notes });
            app.output.value(&answer, |_| lines.join("\n"))
        }
        User::Reset { user, lock } => {
            let request = CreateResetLinkRequest {
                request_id,
                principal: user,
                lock,
            };
            let reset = client.call("reset", request).await?;
            app.output
                .message(&reset, |_| link(&reset.url, reset.expires_at_ms))
        }
        User::ResetCodes { user } => {
            let request = ResetCodesRequest {
                request_id,
                principal: user,
            };
            let person = client.call("reset codes", request).await?;
            app.output.line(
                &person,
                &format!("{} can log in with the password alone", person.email),
            )
        }
        User::Confirm { all: true, .. } => {
            let response = client
                .all("list users", ListPrincipalsRequest::default())
                .await?;
            let waiting = response
                .principals
                .into_iter()
                .filter(|principal| principal.asleep);
            confirm(app, client, waiting.map(|principal| principal.id).collect()).await
        }
        User::Confirm { users, .. } => confirm(app, client, users).await,
    }
}

async fn list(app: &App, client: &Client) -> Result<()> {
    let mut list = client
        .all("list users", ListPrincipalsRequest::default())
        .await?;
    let project = whoami::get(client).await?.project_id;
    list.principals.retain(|principal| {
        principal
            .roles
            .iter()
            .any(|role| role.project_id == project)
    });
    app.output
        .list(&list, &Member::all(&list.principals, &project))
}

async fn confirm(app: &App, client: &Client, ids: Vec<String>) -> Result<()> {
    client.allow_mutations(ids.len())?;
    let mut confirmed = ListPrincipalsResponse::default();
    for principal in ids {
        let request = ConfirmPersonRequest {
            request_id: client.request_id(),
            principal,
        };
        confirmed
            .principals
            .push(client.call("confirm", request).await?);
    }
    let users = plural(confirmed.principals.len(), "user");
    app.output.line(&confirmed, &format!("confirmed {users}"))
}
