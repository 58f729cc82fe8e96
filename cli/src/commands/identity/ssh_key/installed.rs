//! Changes the keys of existing instances, and shows whether their guests have followed.

use std::collections::BTreeMap;
use std::time::Duration;

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_client::wait::Waiter;
use nube_present::instance::key_state;
use nube_present::text::{escape, or_dash, plural};
use nube_proto::v1::{
    Instance, ListInstancesResponse, RevokeSshKeyRequest, SshKeyState, UpdateInstanceRequest,
};
use nube_types::Labels;

use super::args::{Change, Wait};
use crate::commands::App;
use crate::commands::compute::instance;
use crate::output::progress::Progress;
use crate::output::progress::warn;
use crate::output::table::{Table, Tone, Value};

/// Attaches the key if `detach` is `None`. Otherwise it detaches it, and `Some(true)` forces that.
pub async fn change(app: &App, args: Change, detach: Option<bool>) -> Result<()> {
    let client = app.client()?;
    client.allow_mutations(args.instances.len())?;
    let mut ids = Vec::new();
    // A mistyped name must not leave the others half done.
    for name in &args.instances {
        ids.push(instance::get(&client, name).await?.id);
    }
    for id in &ids {
        let mut request = UpdateInstanceRequest {
            request_id: client.request_id(),
            instance: id.clone(),
            force: detach == Some(true),
            ..UpdateInstanceRequest::default()
        };
        match detach {
            None => request.add_ssh_keys.push(args.key.clone()),
            Some(_) => request.remove_ssh_keys.push(args.key.clone()),
        }
        client.call("change keys", request).await?;
    }
    follow(app, &client, args.wait, |instance| {
        ids.contains(&instance.id)
    })
    .await
}

pub async fn revoke(app: &App, ssh_key: String, wait: Wait) -> Result<()> {
    let client = app.client()?;
    let request = RevokeSshKeyRequest {
        request_id: client.request_id(),
        ssh_key: ssh_key.clone(),
    };
    let done = client.call("revoke ssh key", request).await?;
    done.warnings.iter().for_each(|warning| warn(warning));
    eprintln!("revoked {}", escape(&ssh_key));
    follow(app, &client, wait, |_| true).await
}

pub async fn status(app: &App, labels: Labels) -> Result<()> {
    let client = app.client()?;
    show(app, &client, &list(&client, labels).await?).await
}

/// The instances that have a login, by name.
async fn list(client: &Client, labels: Labels) -> Result<ListInstancesResponse> {
    let mut response = instance::list_all(client, labels, false).await?;
    response
        .instances
        .retain(|instance| instance.ssh_key_state() != SshKeyState::Unspecified);
    response.instances.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(response)
}

/// Waits until the wanted guests have their keys. It also waits for those that have failed,
/// because a booting guest fails at first.
async fn follow(
    app: &App,
    client: &Client,
    wait: Wait,
    is_wanted: impl Fn(&Instance) -> bool,
) -> Result<()> {
    let is_behind = |instance: &&Instance| {
        matches!(
            instance.ssh_key_state(),
            SshKeyState::Pending | SshKeyState::Failed
        )
    };
    let mut waiter = Waiter::new(Duration::from_secs(wait.wait_timeout));
    let progress = Progress::new();
    let track = progress.track("keys");
    let (listed, behind) = loop {
        let mut response = list(client, Labels::new()).await?;
        response.instances.retain(&is_wanted);
        let behind = response.instances.iter().filter(is_behind).count();
        if behind == 0 || !waiter.again().await {
            break (response, behind);
        }
        track.doing(&format!("waiting for {}", plural(behind, "guest")));
    };
    drop(track);
    show(app, client, &listed).await?;
    if behind == 0 || wait.wait_timeout == 0 {
        return Ok(());
    }
    Err(Error::failed(format!("{} not updated yet", plural(behind, "guest"))).hint(
        "hosts keep trying, see `cloudctl ssh-key status`; a guest with cloud-init is also updated \
         by `cloudctl reboot`",
    ))
}

async fn show(app: &App, client: &Client, listed: &ListInstancesResponse) -> Result<()> {
    let keys = super::list_all(client, Labels::new()).await?.ssh_keys;
    let names: BTreeMap<_, _> = keys.iter().map(|key| (&key.id, &key.name)).collect();
    app.output.message(listed, |style| {
        let mut table = Table::new(style, &["INSTANCE", "KEYS", "GUEST"]);
        for instance in &listed.instances {
            let ids = instance.ssh_key_ids.iter();
            let keys: Vec<_> = ids
                .map(|id| names.get(id).map_or(id, |name| name).as_str())
                .collect();
            let tone = match instance.ssh_key_state() {
                SshKeyState::Failed => Tone::Bad,
                SshKeyState::Pending | SshKeyState::AtNextStart => Tone::Busy,
                SshKeyState::Unspecified | SshKeyState::Current => Tone::Good,
            };
            table.row([
                instance.name.as_str().into(),
                or_dash(&keys.join(", ")).into(),
                Value::new(key_state(instance), tone),
            ]);
        }
        table.render_or("no instances with a login")
    })
}
