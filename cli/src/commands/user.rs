//! `invite` and the `user` commands.

use clap::{Args, Subcommand};
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_present::resource::principal::Member;
use nube_present::text::{escape, minute, plural};
use nube_proto::v1::{
    AccessRole, CancelInvitationRequest, ConfirmPersonRequest, CreateProjectRequest,
    CreateResetLinkRequest, Invitation, InviteRequest, ListInvitationsRequest,
    ListPrincipalsRequest, ListPrincipalsResponse, Principal, SetRoleRequest,
};

use super::principal::args::KeyRole;
use super::{App, whoami};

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
    /// Take a member's role in the project away, and cancel that address's invitation.
    #[command(visible_alias = "rm")]
    Remove {
        /// E-mail address, name or id.
        user: String,
    },
    /// Print a link that sets a new password. Requires the cluster admin role.
    Reset {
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
    let mut next = None;
    if let Some(name) = args.new_project {
        client.allow_mutations(2)?;
        let request = CreateProjectRequest {
            request_id: client.request_id(),
            name,
            ..Default::default()
        };
        let project = client.call("create project", request).await?;
        (client, role) = (client.in_project(Some(&project.id))?, AccessRole::Admin);
        next = Some(format!(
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
    let made = client
        .call("invite", request)
        .await
        .map_err(|error| next.into_iter().fold(error, Error::hint))?;
    app.output.message(&made, |_| match made.url.as_str() {
        "" => format!("the invitation is on its way to {}", escape(&made.email)),
        url => link(url, made.expires_at_ms),
    })
}

/// A person of the identity provider may have the same address, and is not managed here.
fn find(all: &[Principal], typed: &str) -> Result<String> {
    let email = nube_types::email::parse(typed).ok();
    let found = all
        .iter()
        .filter(|it| it.id == typed || it.name == typed || Some(&it.email) == email.as_ref());
    let absent = || {
        Error::new(Exit::NotFound, format!("user `{typed}` not found"))
            .hint("`cloudctl user list` shows the project's members")
    };
    found
        .min_by_key(|it| &it.issuer)
        .map(|it| it.id.clone())
        .ok_or_else(absent)
}

pub async fn run(app: &App, client: &Client, verb: User) -> Result<()> {
    let mut list = client
        .all("list users", ListPrincipalsRequest::default())
        .await?;
    let project = whoami::get(client).await?.project_id;
    if matches!(verb, User::List | User::Remove { .. }) {
        list.principals
            .retain(|it| it.roles.iter().any(|it| it.project_id == project));
    }
    let (known, invitations) = (
        &list.principals,
        client.call("list invitations", ListInvitationsRequest {}),
    );
    match verb {
        User::List => app.output.list(&list, &Member::all(known, &project)),
        User::Invitations => invitations
            .await
            .and_then(|it| app.output.list(&it, &it.invitations)),
        User::Remove { user } => {
            let mut open = invitations.await?.invitations;
            open.retain(|it| {
                it.id == user
                    || nube_types::email::parse(&user).is_ok_and(|email| email == it.email)
            });
            remove(client, project, find(known, &user), open).await?;
            let text = format!("removed {user}; SSH keys stay until you revoke them");
            let answer = serde_json::json!({ "removed": user });
            app.output.value(&answer, |_| escape(&text))
        }
        User::Reset { user } => {
            let request = CreateResetLinkRequest {
                request_id: client.request_id(),
                principal: find(known, &user)?,
            };
            let made = client.call("reset", request).await?;
            app.output
                .message(&made, |_| link(&made.url, made.expires_at_ms))
        }
        User::Confirm { users, all } => {
            let waiting = known
                .iter()
                .filter(|it| all && it.asleep)
                .map(|it| Ok(it.id.clone()));
            let named = users.iter().map(|it| find(known, it));
            confirm(app, client, named.chain(waiting).collect::<Result<_>>()?).await
        }
    }
}

async fn remove(
    client: &Client,
    project: String,
    member: Result<String>,
    open: Vec<Invitation>,
) -> Result<()> {
    client.allow_mutations(open.len() + usize::from(member.is_ok()))?;
    if member.is_ok() || open.is_empty() {
        let request = SetRoleRequest {
            request_id: client.request_id(),
            principal: member?,
            project,
            role: AccessRole::Unspecified.into(),
        };
        client.call("remove user", request).await?;
    }
    for it in open {
        let request = CancelInvitationRequest {
            request_id: client.request_id(),
            invitation: it.id,
        };
        client.call("cancel invitation", request).await?;
    }
    Ok(())
}

async fn confirm(app: &App, client: &Client, ids: Vec<String>) -> Result<()> {
    client.allow_mutations(ids.len())?;
    let mut done = ListPrincipalsResponse::default();
    for principal in ids {
        let request = ConfirmPersonRequest {
            request_id: client.request_id(),
            principal,
        };
        done.principals.push(client.call("confirm", request).await?);
    }
    let users = plural(done.principals.len(), "user");
    app.output.line(&done, &format!("confirmed {users}"))
}
