//! `web`: serves the web console on loopback, with the current context's credentials.

use std::net::Ipv4Addr;
use std::process::Stdio;
use std::time::Duration;

use axum::serve::ListenerExt;
use clap::Args;
use nube_client::error::{Context, Error, Result};
use nube_console::{Access, Loopback};
use tempfile::NamedTempFile;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::Global;
use crate::commands::App;
use crate::commands::identity::whoami;
use crate::output::progress::warn;

/// Limit on one call with its retries. It covers an election, and a page still gets an answer.
const CALL_MAX: Duration = Duration::from_secs(15);
/// How long the file that leads a browser to the link is kept.
const BROWSER_START_MAX: Duration = Duration::from_secs(30);

/// Open the web console in your browser, until Ctrl-C.
///
/// Serves the console on 127.0.0.1 with the current context's credentials, and prints a link that
/// logs one browser in. The link works once. If a controller fails, the console uses another one.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl web
  cloudctl web --port 8080 --no-open")]
pub struct Web {
    /// Local port to listen on. [default: any free port]
    #[arg(long, value_name = "PORT")]
    pub port: Option<u16>,
    /// Only print the link; do not open a browser.
    #[arg(long)]
    pub no_open: bool,
}

pub async fn run(app: &App, args: Web) -> Result<()> {
    let client = crate::client::open(&Global {
        timeout: app.global.timeout.or(Some(CALL_MAX)),
        // One id for all changes would make each of them a repetition of the first.
        request_id: None,
        ..app.global.clone()
    })?;
    let wanted = args.port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, wanted)).await;
    let listener = listener.map_err(|error| {
        Error::failed(format!("cannot listen on 127.0.0.1:{wanted}: {error}"))
            .hint("choose another port, or leave out --port to take a free one")
    })?;
    let port = listener.local_addr().context("the local port")?.port();
    whoami::get(&client).await?;

    let (loopback, url) = Loopback::new(client, port);
    let mut interrupt = signal(SignalKind::interrupt()).context("signals")?;
    let answer = serde_json::json!({ "url": url });
    app.output.value(&answer, |_| url.clone())?;
    eprintln!("The link works once. Press Ctrl-C to stop the console.");
    if !has_display() {
        eprintln!(
            "To open it on another machine, first run this there:\n  \
             ssh -N -L {port}:127.0.0.1:{port} USER@THIS_HOST"
        );
    } else if !args.no_open {
        tokio::spawn(open_browser(url));
    }

    // Nagle's algorithm would delay the terminal's echo.
    let listener = listener.tap_io(|tcp| drop(tcp.set_nodelay(true)));
    let router = nube_console::router(Access::Loopback(Box::new(loopback)));
    tokio::select! {
        result = axum::serve(listener, router) => result.context("serving the console"),
        _ = interrupt.recv() => Ok(()),
    }
}

/// Without a display, `xdg-open` would start a text browser, which uses up the link.
pub fn has_display() -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")
}

/// Every user of this machine can read a command's arguments, and the URL may log a browser in. So
/// the browser gets a private file that leads there.
pub async fn open_browser(url: String) {
    let page = match redirect_page(&url) {
        Ok(page) => page,
        Err(error) => {
            return warn(&format!(
                "cannot start a browser: {error}; open the link yourself"
            ));
        }
    };
    let mut command = Command::new("xdg-open");
    // In its own process group, the browser outlives Ctrl-C.
    command
        .arg(page.path())
        .process_group(0)
        .stdin(Stdio::null());
    command.stdout(Stdio::null()).stderr(Stdio::null());
    if !command.status().await.is_ok_and(|status| status.success()) {
        warn("`xdg-open` did not start a browser; open the link yourself");
    }
    tokio::time::sleep(BROWSER_START_MAX).await;
}

/// The file has mode 0600. Browsers that are confined as snaps can read only the home directory.
fn redirect_page(url: &str) -> std::io::Result<NamedTempFile> {
    let mut builder = tempfile::Builder::new();
    builder.prefix("cloudctl-open-").suffix(".html");
    let in_home = std::env::home_dir().and_then(|home| builder.tempfile_in(home).ok());
    let page = in_home.map_or_else(|| builder.tempfile(), Ok)?;
    let url = url.replace('&', "&amp;").replace('"', "&quot;");
    std::fs::write(
        page.path(),
        format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={url}\">\n"),
    )?;
    Ok(page)
}

#[cfg(test)]
mod test {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_link_is_only_in_a_private_file() {
        let page = redirect_page("http://127.0.0.1:1/login?a=secret&b=\"").expect("a file");
        let text = std::fs::read_to_string(page.path()).expect("its text");
        assert!(
            text.contains("url=http://127.0.0.1:1/login?a=secret&amp;b=&quot;\">"),
            "{text}"
        );
        let mode = page
            .path()
            .metadata()
            .expect("its mode")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
