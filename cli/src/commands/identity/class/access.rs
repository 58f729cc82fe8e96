//! `class terminal` and `class screen`.

use std::time::Duration;

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_proto::v1::{Instance, InstanceKind};

use super::args::Server;
use super::selection;
use crate::commands::App;
use crate::commands::compute::guest_access::{console, exec, screen};
use crate::commands::compute::instance::{self, args::Console};

/// After piped input has ended, the guest gets this long to print more.
const LINGER: Duration = Duration::from_secs(2);

pub async fn terminal(app: &App, client: &Client, server: Server) -> Result<()> {
    let (in_child, instance) = find(app, client, server).await?;
    if !matches!(
        instance.kind(),
        InstanceKind::Container | InstanceKind::Application
    ) {
        let args = Console {
            instance: instance.name,
            linger: LINGER,
        };
        return console::run(&in_child, args).await;
    }
    let shell = exec::args::Exec {
        instance: instance.id,
        env: Vec::new(),
        user: None,
        cwd: None,
        tty: false,
        command: vec!["sh".to_owned()],
    };
    match exec::run(&in_child, shell).await? {
        0 => Ok(()),
        code => Err(Error::failed(format!("the shell ended with code {code}"))),
    }
}

pub async fn screen(app: &App, client: &Client, server: Server, port: Option<u16>) -> Result<()> {
    let (in_child, instance) = find(app, client, server).await?;
    screen::run(
        &in_child,
        screen::Screen {
            instance: instance.id,
            port,
        },
    )
    .await
}

/// Returns an app that acts in the student's project, and the student's instance.
async fn find(app: &App, client: &Client, server: Server) -> Result<(App, Instance)> {
    let Server {
        class,
        student,
        instance,
    } = server;
    let children = selection::whole_class(client, &class).await?;
    let child = selection::find(&children, &student)?;
    let mut in_child = App {
        global: app.global.clone(),
        output: app.output,
    };
    in_child.global.project = Some(child.project_id.clone());
    let oldest = child
        .instances
        .iter()
        .min_by_key(|instance| instance.created_at_ms);
    let instance = match instance {
        Some(name) => instance::get(&in_child.client()?, &name).await?,
        None => oldest.cloned().ok_or_else(|| {
            let hint = format!(
                "`cloudctl class reset {class} {}` launches one",
                child.project_name
            );
            Error::failed(format!("{student} has no server")).hint(hint)
        })?,
    };
    Ok((in_child, instance))
}
