//! Updates SSH keys through the guest agent's own commands, for agents that run no programs.
//!
//! These commands cannot list a guest's accounts. So this covers the login user and root, and the
//! script of the next boot covers the others.

use nube_types::ssh::marker;
use serde_json::json;

use super::{Error, GuestAgent};
use crate::guest::{GuestSpec, seed};

/// Removes the keys that were removed or revoked and are not current, then adds the current ones.
pub async fn update(agent: &GuestAgent, spec: &GuestSpec) -> Result<(), Error> {
    let login = &spec.login;
    let current = seed::key_lines(spec);
    let is_current = |wanted: &&String| current.iter().any(|key| marker(key) == *wanted);
    let ended = login.removed.keys().chain(&login.revoked);
    let unwanted: Vec<&String> = ended.filter(|ended| !is_current(ended)).collect();
    for user in [login.user.as_str(), "root"] {
        remove(agent, user, &unwanted).await?;
    }
    let additions = json!({ "username": login.user, "keys": current });
    agent
        .ask("guest-ssh-add-authorized-keys", additions)
        .await?;
    Ok(())
}

/// Removes each of a user's keys whose line contains a marker. The lines are listed first, because
/// the command removes only whole lines, and a line may have options or another comment.
async fn remove(agent: &GuestAgent, user: &str, markers: &[&String]) -> Result<(), Error> {
    let listing = agent.ask("guest-ssh-get-authorized-keys", json!({ "username": user }));
    let listed = match listing.await {
        // The account has no keys. The agent runs in the C locale unless its unit sets another.
        Err(Error::Refused { cause, .. }) if cause.contains("No such file") => return Ok(()),
        listed => listed?,
    };
    let lines = listed["keys"].as_array().into_iter().flatten();
    let unwanted: Vec<&str> = lines
        .filter_map(|line| line.as_str())
        .filter(|line| markers.iter().any(|marker| line.contains(marker.as_str())))
        .collect();
    if !unwanted.is_empty() {
        let removal = json!({ "username": user, "keys": unwanted });
        agent
            .ask("guest-ssh-remove-authorized-keys", removal)
            .await?;
    }
    Ok(())
}
