//! `clone`: launches copies of an instance and waits for them like `launch`.

use nube_client::Client;
use nube_client::error::Result;
use nube_client::instance::COPY_ATTEMPT_MAX;
use nube_present::text::escape;
use nube_proto::v1::{CloneInstanceRequest, Instance, InstanceKind};

use super::{identity, launch};
use crate::commands::App;
use crate::commands::compute::instance::args::{Clone, Wait};

pub async fn run(app: &App, args: Clone) -> Result<()> {
    let client = app.client()?;
    let request = CloneInstanceRequest {
        request_id: client.request_id(),
        instance: args.instance,
        name: args.name,
        count: args.count,
        instance_type: args.instance_type.unwrap_or_default(),
        incremental: true,
        memory: args.memory,
        ..Default::default()
    };
    let answer = client
        .slow(COPY_ATTEMPT_MAX)
        .call("clone", request.clone())
        .await?;
    let clones = answer.instances.clone();
    launch::follow_all(app, &client, answer, args.wait, args.wait_timeout).await?;
    if args.wait == Wait::Ssh {
        check(&client, &clones).await?;
    }
    Ok(())
}

/// Verifies from inside that each clone has its own identity.
async fn check(client: &Client, clones: &[Instance]) -> Result<()> {
    // An application has no system identity and may have no shell.
    let is_system = |clone: &&Instance| clone.kind() != InstanceKind::Application;
    let clones: Vec<_> = clones.iter().filter(is_system).collect();
    let answers = clones.iter().map(|clone| identity::ask(client, clone));
    let answers = futures::future::join_all(answers).await;
    for (clone, answer) in clones.iter().zip(answers) {
        match answer {
            Ok(output) => identity::verify(clone, &output)?,
            Err(_) => eprintln!(
                "{} was not checked from inside: `cloudctl identity --check` shows why",
                escape(&clone.name)
            ),
        }
    }
    Ok(())
}
