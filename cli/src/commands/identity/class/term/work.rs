//! `class hand-out`, `class collect` and `class download`.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use nube_client::backup::Download;
use nube_client::error::{Context, Error, Result};
use nube_client::wait::Waiter;
use nube_client::{Client, class};
use nube_present::resource::identity::class::collection_name;
use nube_proto::v1::{Class, CollectRequest, DownloadCollectionRequest, HandOutRequest};
use nube_types::limits::HANDOUT_BYTES_MAX;

use super::args::{Collect, HandOut};
use super::{collections, future_time, handouts, print};
use crate::commands::App;
use crate::commands::compute::guest_access::cp::pack;
use crate::commands::identity::class::args::Students;
use crate::commands::identity::class::selection;
use crate::commands::storage::backup::files;
use crate::output::now_ms;
use crate::output::progress::Progress;

/// Running servers get a handout within this time, unless it is large.
const DELIVERY_WAIT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// An archive that refuses to grow past the limit of a handout.
#[derive(Default)]
struct LimitedArchive(Vec<u8>);

impl Write for LimitedArchive {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if (self.0.len() + data.len()) as u64 > HANDOUT_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub async fn hand_out(app: &App, client: &Client, args: HandOut) -> Result<()> {
    let shown = format!("`{}`", args.path.display());
    let whole_path = args.path.canonicalize().context(&shown)?;
    let name = args.path.file_name().or(whole_path.file_name());
    let name =
        name.ok_or_else(|| Error::usage(format!("{shown} has no name; give a file or a folder")))?;
    let mut archive = LimitedArchive::default();
    match pack::write(&args.path, name.as_ref(), &mut archive) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
            return Err(class::too_large_to_hand_out());
        }
        packed => packed.context(&shown)?,
    }
    let students = Students {
        class: args.class.class,
        names: args.students,
    };
    let request = HandOutRequest {
        request_id: client.request_id(),
        children: selection::named_ids(client, &students).await?,
        class_name: students.class.clone(),
        name: name.to_string_lossy().into_owned(),
        folder: args.to,
        replace: args.replace,
        archive: None,
    };
    let mut class = class::hand_out(client, request, archive.0).await?;
    let id = class.handouts.last().map(|handout| handout.id.clone());
    let is_under_way = |class: &Class| {
        let handout = class
            .handouts
            .iter()
            .find(|handout| Some(&handout.id) == id.as_ref());
        handout.is_some_and(|handout| handout.copying > 0)
    };
    let progress = Progress::new();
    let track = progress.track(&students.class);
    let mut waiter = Waiter::new(DELIVERY_WAIT).every(POLL);
    while is_under_way(&class) && waiter.again().await {
        track.doing("copying to the running servers");
        class = class::get(client, &students.class).await?;
    }
    drop(track);
    print(app, &class, handouts)
}

pub async fn collect(app: &App, client: &Client, args: Collect) -> Result<()> {
    let class_name = args.class.class;
    let at = args.at.filter(|at| at != "now");
    let deadline_ms = at
        .map(|at| future_time("--at", &at, now_ms()))
        .transpose()?;
    let time = Timestamp::from_millisecond(deadline_ms.unwrap_or_else(now_ms).cast_signed())
        .context("--at")?;
    let name = args
        .name
        .unwrap_or_else(|| collection_name(&args.folder, &time.to_zoned(TimeZone::system())));
    let request = CollectRequest {
        request_id: client.request_id(),
        class_name: class_name.clone(),
        name: name.clone(),
        folder: args.folder,
        deadline_ms: deadline_ms.unwrap_or(0),
    };
    let class = client.call("collect", request).await?;
    if deadline_ms.is_some() {
        return print(app, &class, collections);
    }
    let retry_hint =
        format!("it is collected, and `cloudctl class download {class_name} {name}` saves it");
    download(app, client, class_name, name, args.to)
        .await
        .map_err(|error| error.detail(retry_hint))
}

/// Waits for the servers that are being backed up, but not for those that have a problem.
async fn until_saved(client: &Client, class_name: &str, name: &str) -> Result<()> {
    let progress = Progress::new();
    let track = progress.track(name);
    let mut waiter = Waiter::endless().every(POLL);
    loop {
        let class = class::get(client, class_name).await?;
        match class
            .collections
            .iter()
            .find(|collection| collection.name == name)
        {
            Some(collection) if collection.waiting > collection.retrying => {
                track.doing(&format!("backing up, {} left", collection.waiting));
            }
            _ => return Ok(()),
        }
        waiter.again().await;
    }
}

pub async fn download(
    app: &App,
    client: &Client,
    class_name: String,
    name: String,
    to: Option<PathBuf>,
) -> Result<()> {
    until_saved(client, &class_name, &name).await?;
    let download =
        Download::of_collection(client, DownloadCollectionRequest { class_name, name }).await?;
    match files::save(download, to).await? {
        Some(saved) => saved.print(app),
        None => Ok(()),
    }
}
