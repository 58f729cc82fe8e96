//! `screen` serves a VM's screen to VNC viewers on loopback, and `screenshot` saves it.

mod login;
mod rfb;
mod session;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nube_client::error::{Context, Error, Result};
use nube_client::{guest, wait};
use nube_present::text::escape;
use nube_proto::v1::GetScreenshotRequest;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};

use self::login::Password;
use crate::commands::App;
use crate::commands::compute::instance;
use crate::complete;
use crate::output::progress::warn;
use crate::output::{print, print_bytes};

/// Further connections wait in the listener's backlog.
const CONNECTIONS_MAX: usize = 16;

/// Serve a VM's screen, keyboard and mouse to a VNC viewer on this machine, until Ctrl-C.
///
/// It prints an address and a password. A password works once, and then the next is printed. The
/// viewer stays connected while the VM reboots or moves. `cloudctl web` has the screen too.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl screen desktop --port 5901")]
pub struct Screen {
    /// Name or id.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    pub instance: String,
    /// TCP port on 127.0.0.1 [default: a free one].
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
}

/// Save a VM's screen as a PNG file.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl screenshot desktop")]
pub struct Screenshot {
    /// Name or id.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    pub instance: String,
    /// It is replaced if it exists; `-` is standard output [default: INSTANCE.png].
    #[arg(value_name = "FILE")]
    pub file: Option<PathBuf>,
}

pub async fn screenshot(app: &App, Screenshot { instance, file }: Screenshot) -> Result<()> {
    let file = file.unwrap_or_else(|| format!("{instance}.png").into());
    let request = GetScreenshotRequest {
        instance,
        ..Default::default()
    };
    let picture = guest::screenshot(&app.client()?, request).await?;
    if file.as_os_str() == "-" {
        return print_bytes(&picture.data);
    }
    std::fs::write(&file, &picture.data).context(format!("write `{}`", file.display()))?;
    let file = file.to_string_lossy();
    let width = picture.width;
    let height = picture.height;
    let saved = json!({ "file": file, "width": width, "height": height });
    app.output.value(&saved, |_| {
        format!("saved {} ({width} x {height})\n", escape(&file))
    })
}

pub async fn run(app: &App, args: Screen) -> Result<()> {
    let client = app.client()?;
    let id = instance::get(&client, &args.instance).await?.id;
    match guest::screen(&client, &id).await {
        Err(error) if error.reason() == "NOT_RUNNING" => {
            warn("it does not run; a viewer gets the screen once it does")
        }
        opened => drop(opened?),
    }
    let port = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(|error| {
            Error::failed(format!("cannot listen on port {port}: {error}")).hint("leave out --port")
        })?;
    let address = listener.local_addr().context("the local port")?;
    let password = Password::new();
    let mut interrupt = signal(SignalKind::interrupt()).context("signals")?;
    announce(app, address, &password)?;
    let serve = async |mut viewer: TcpStream| {
        password
            .check(&mut viewer)
            .await
            .context("a viewer's login")?;
        announce(app, address, &password)?;
        session::serve(&client, &id, viewer).await
    };
    let mut viewers = FuturesUnordered::new();
    let mut deleted = Box::pin(wait::until_deleted(&client, &id));
    loop {
        tokio::select! {
            accepted = listener.accept(), if viewers.len() < CONNECTIONS_MAX => {
                let (viewer, _) = accepted.context("accept a viewer")?;
                viewers.push(serve(viewer));
            }
            Some(served) = viewers.next() => if let Err(error) = served {
                eprint!("{}", error.render());
            },
            ended = &mut deleted => {
                return ended.and(Err(Error::failed("the instance was deleted")));
            }
            _ = interrupt.recv() => return Ok(()),
        }
    }
}

/// Prints the address and the password that the next viewer needs.
fn announce(app: &App, address: SocketAddr, password: &Password) -> Result<()> {
    let password = password.current();
    let port = address.port();
    print(&match app.output.for_people() {
        true => format!("vnc://{address} (vncviewer 127.0.0.1::{port}), password {password}\n"),
        false => format!("{}\n", json!({ "address": address, "password": password })),
    })
}
