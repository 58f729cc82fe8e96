//! `init --restore`: makes this host the only controller of a cluster that is restored from a backup.

use std::fs;
use std::io;
use std::path::PathBuf;

use nube_client::error::{Context, Error, Result};
use nube_present::text::escape;

use super::args::Init;
use super::{
    PARTS, STAGED, add_cluster_arguments, home, listeners, move_into_place, own_address,
    own_client, stage, wait,
};
use crate::commands::App;
use crate::commands::cluster::backup_source::{Restored, Source, Summary};
use crate::commands::cluster::cluster;
use crate::commands::cluster::system::{self, HOME, Service};
use crate::output::progress::Progress;
use crate::output::table::{Fields, lines};

pub async fn run(app: &App, args: &Init, source: &Source<'_>) -> Result<()> {
    let has_cluster = PARTS.iter().any(|(_, name)| home(name).exists());
    if has_cluster && !args.replace {
        let error = Error::failed(format!("`{HOME}` has the files of a controller already"));
        return Err(error.hint("--replace stops that controller, and moves its files aside"));
    }
    let progress = Progress::new();
    let track = progress.track("restore");
    let backup = source.verify(&track)?;
    let address = own_address(args)?;
    if has_cluster {
        Service::Controller.stop()?;
    }
    let warnings = system::check(false, &listeners(address))?;
    // An interrupted run may have staged another backup.
    if home(STAGED).exists() {
        fs::remove_dir_all(home(STAGED)).context(format!("`{}`", home(STAGED).display()))?;
    }
    let own_settings = Some(Service::Controller.config()).filter(|file| file.exists());
    let settings = args.settings.clone().or(own_settings);
    let mut restored = stage(|dir| {
        // The files go to their final place, so that a second attempt does not copy them again.
        crate::files::private_dir(&home("images"))?;
        crate::files::private_dir(dir)?;
        std::os::unix::fs::symlink(home("images"), dir.join("images"))
            .context("linking the image directory")?;
        source.restore(&backup, &track, |command| {
            if let Some(file) = &settings {
                command.arg("--settings").arg(file);
            }
            add_cluster_arguments(command, address, dir);
        })
    })?;
    restored.aside = has_cluster
        .then(put_aside)
        .transpose()
        .context("moving the old controller aside")?;
    move_into_place().context(format!("moving the cluster's files into `{HOME}`"))?;
    Service::Controller.start()?;
    track.doing("waiting for the controller");
    let client = own_client(app)?;
    wait(Service::Controller, async || {
        cluster::get(&client, false).await.map(Some)
    })
    .await?;
    track.done("the controller runs");
    drop(track);
    warnings.iter().for_each(system::warn);
    let mut answer = serde_json::to_value(&restored).context("the restore's answer")?;
    answer["other_nodes"] = backup.nodes.clone().into();
    app.output.value(&answer, |_| view(&backup, &restored))
}

/// Moves the old controller's files into a new directory `before-restore-N`, and returns its path.
fn put_aside() -> io::Result<PathBuf> {
    let mut candidates = (1..=u32::MAX).map(|number| home(&format!("before-restore-{number}")));
    let aside = candidates
        .find(|path| !path.exists())
        .ok_or(io::ErrorKind::AlreadyExists)?;
    fs::create_dir(&aside)?;
    for (_, name) in PARTS.iter().filter(|(_, name)| home(name).exists()) {
        fs::rename(home(name), aside.join(name))?;
    }
    Ok(aside)
}

fn view(backup: &Summary, restored: &Restored) -> String {
    let aside = restored.aside.as_ref().map(|dir| dir.display().to_string());
    let fields = Fields::new("cluster", &restored.cluster_id)
        .with("was", &backup.cluster_id)
        .with("index", restored.index)
        .with("state hash", &restored.state_hash)
        .with("put aside", aside.unwrap_or_default())
        .with("hosts to join", backup.nodes.join(", "));
    let example = escape(backup.nodes.first().map_or("NAME", String::as_str));
    format!(
        "{}{}Next:\n  \
         1. For each host, run `cloudctl node add {example}` here with its name. Run the line that it\n     \
         prints on that host, with --again. Its guests keep running.\n  \
         2. Run `cloudctl cluster differences`.\n  \
         3. `cloudctl status` lists what is paused, such as the backup schedule.\n",
        lines(fields),
        restored.notes(&home("images")),
    )
}
