//! `logs`: prints the guest's serial log, with terminal escape sequences removed.

mod follow;

use nube_client::error::Result;
use nube_client::instance::serial_log;
use nube_present::serial_log::plain;

use crate::commands::App;
use crate::commands::compute::instance::args::Logs;
use crate::output;

pub async fn run(app: &App, args: Logs) -> Result<()> {
    let client = app.client()?;
    if args.follow {
        return follow::run(&client, args).await;
    }
    let bytes = serial_log(&client, &args.instance, args.bytes).await?;
    if bytes.is_empty() {
        eprintln!("the serial log is empty so far");
        return Ok(());
    }
    if args.raw {
        return output::print_bytes(&bytes);
    }
    output::print(&plain(&bytes))
}
