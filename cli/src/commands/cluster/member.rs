//! Membership commands: `cluster add|remove|promote|set-address` and `node add`.

use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_present::text::{shell_word, time};
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeMemberRequest, CreateJoinTokenRequest, CreateJoinTokenResponse, JoinRole, NodeCeiling,
    SetMemberAddressRequest,
};

use super::up::layout::LocalCluster;
use crate::commands::App;

/// Creates a join token and prints the command that uses it.
pub async fn add(
    app: &App,
    client: &Client,
    role: JoinRole,
    name: &str,
    ceiling: Option<NodeCeiling>,
) -> Result<()> {
    let name_taken_hint = "choose another name; to join that host again, first stop its agent, \
                           and wait until it is no longer ready";
    let advise = |error: nube_client::error::Error| match (error.reason(), role) {
        ("NAME_TAKEN", JoinRole::Agent) => error.hint(name_taken_hint),
        _ => error,
    };
    let token = token(client, role, name, ceiling).await.map_err(advise)?;
    app.output.message(&token, |_| view(&token, role))
}

pub async fn token(
    client: &Client,
    role: JoinRole,
    name: &str,
    ceiling: Option<NodeCeiling>,
) -> Result<CreateJoinTokenResponse> {
    let request = CreateJoinTokenRequest {
        request_id: client.request_id(),
        role: role.into(),
        name: name.to_owned(),
        ceiling,
    };
    client.call("make a join token", request).await
}

fn view(token: &CreateJoinTokenResponse, role: JoinRole) -> String {
    let (what, flag) = match role {
        JoinRole::Controller => ("controller", " --as-controller"),
        _ => ("host", ""),
    };
    let flags = |controller: &String| format!(" --controller {}", shell_word(controller));
    let controllers: String = token.controllers.iter().map(flags).collect();
    let until = time(token.expires_at_ms);
    let text = shell_word(&token.token);
    // Pass the token through the shell's builtin echo: any local user can read a process's
    // arguments.
    format!(
        "Install the package on the new {what}, and run this there as root before {until}:\n\
         echo {text} | cloudctl join{flag}{controllers} --token -\n"
    )
}

fn change(client: &Client, member_id: u64) -> ChangeMemberRequest {
    ChangeMemberRequest {
        request_id: client.request_id(),
        member_id,
    }
}

/// A removal cannot bring a lost quorum back, although that is when an operator tries it.
fn advise_on_quorum(error: Error) -> Error {
    match error.exit() == Exit::Unavailable && !error.is_untrusted() {
        true => error.hint(
            "a removal needs a majority of the controllers, so start those that are down; if a \
             majority is gone for good, restore the cluster as in docs/operations/backup-restore.md",
        ),
        false => error,
    }
}

pub async fn remove(app: &App, client: &Client, member: u64) -> Result<()> {
    let request = change(client, member);
    let done = client
        .call("remove member", rpc::RemoveMember(request))
        .await
        .map_err(advise_on_quorum)?;
    // A stopped controller does not hear of its removal, and `up` would start it again.
    let dir = app.cloud_dir()?;
    if app.locations()?.config_dir() == dir
        && let Some(trial) = LocalCluster::read(&dir)?
    {
        trial.mark_removed(&dir, member)?;
    }
    let render = |_| format!("member {member} is removed; its directory may be deleted\n");
    app.output.message(&done, render)
}

pub async fn set_address(
    app: &App,
    member: u64,
    address: String,
    agent_address: Option<String>,
) -> Result<()> {
    let client = app.client()?;
    let text = format!("controller {member} is expected at {address}");
    let request = SetMemberAddressRequest {
        request_id: client.request_id(),
        member_id: member,
        address,
        agent_address: agent_address.unwrap_or_default(),
    };
    app.output
        .line(&client.call("change address", request).await?, &text)
}

pub async fn promote(app: &App, client: &Client, member: u64) -> Result<()> {
    let request = change(client, member);
    let done = client
        .call("promote member", rpc::PromoteMember(request))
        .await?;
    app.output
        .message(&done, |_| format!("member {member} votes\n"))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_removal_without_a_quorum_points_to_a_restore() {
        let text = |status: tonic::Status| {
            advise_on_quorum(Error::from_status("remove member", &status)).render()
        };
        assert!(text(tonic::Status::unavailable("no leader")).contains("restore the cluster"));
        assert!(!text(tonic::Status::not_found("no member 9")).contains("restore"));
    }

    #[test]
    fn the_join_command_can_be_pasted() {
        let token = CreateJoinTokenResponse {
            token: format!("nubejoin1.{}.c2VjcmV0", "ab".repeat(32)),
            expires_at_ms: 1_790_000_000_000,
            controllers: vec!["10.0.0.1:7000".into(), "10.0.0.2:7000".into()],
        };
        let text = view(&token, JoinRole::Controller);
        crate::golden::check("cluster_add", &text);
        crate::golden::check("node_add", &view(&token, JoinRole::Agent));
    }
}
