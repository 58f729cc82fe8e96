//! The `segment` commands.

use std::io::{IsTerminal, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_client::lab::Capture;
use nube_proto::v1::{
    CapturePacketsRequest, CreateSegmentRequest, DeleteSegmentRequest, ListSegmentsRequest,
    SetCableRequest,
};

use crate::commands::App;
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create a segment. `launch --segment NAME` gives an instance an interface on it.
    Create {
        /// Unique in the project.
        name: String,
        /// The network of its instances. Default: the default network.
        #[arg(long, add = complete::names("network"))]
        network: Option<String>,
    },
    /// List the project's segments with their interfaces.
    #[command(visible_alias = "ls")]
    List,
    /// Delete a segment. Fails while an instance has an interface on it.
    #[command(visible_alias = "rm")]
    Delete {
        /// The segment's name or id.
        #[arg(add = complete::names("segment"))]
        segment: String,
    },
    /// Plug an interface in. A stopped instance can also get one more interface.
    #[command(after_help = "Example: cloudctl segment plug router eth2 wan")]
    Plug {
        #[command(flatten)]
        cable: Cable,
        /// The segment's name or id. Default: the segment that the interface was on.
        #[arg(add = complete::names("segment"))]
        segment: Option<String>,
    },
    /// Unplug an interface. It keeps its name and its MAC address.
    Unplug(Cable),
    /// Save the frames that pass an interface as a pcap file.
    #[command(
        after_help = "Example: cloudctl segment capture router eth1 --out - | wireshark -k -i -"
    )]
    Capture {
        #[command(flatten)]
        cable: Cable,
        /// How long to record, up to 600.
        #[arg(long, default_value_t = 30)]
        seconds: u32,
        /// The file, or `-` for standard output. Default: INSTANCE-INTERFACE.pcap, unless that exists.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

#[derive(Debug, Args)]
pub struct Cable {
    /// The instance's name or id.
    #[arg(add = complete::names("instance"))]
    instance: String,
    /// A further interface, such as eth1.
    interface: String,
}

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    let set_cable = async |cable: Cable, segment: Option<String>, unplugged| {
        let request = SetCableRequest {
            request_id: request_id.clone(),
            instance: cable.instance,
            interface: cable.interface,
            segment: segment.unwrap_or_default(),
            unplugged,
        };
        let instance = client.call("change cable", request).await?;
        app.output.line(
            &instance,
            &format!(
                "{}: {}",
                instance.name,
                nube_present::lab::cables(&instance).text
            ),
        )
    };
    match verb {
        Verb::Create { name, network } => {
            let request = CreateSegmentRequest {
                request_id,
                name,
                network: network.unwrap_or_default(),
            };
            app.output
                .row(&client.call("create segment", request).await?)
        }
        Verb::List => {
            let response = client
                .all("list segments", ListSegmentsRequest::default())
                .await?;
            app.output.list(&response, &response.segments)
        }
        Verb::Delete { segment } => {
            let text = format!("deleted segment {segment}");
            let request = DeleteSegmentRequest {
                request_id,
                segment,
            };
            let response = client.call("delete segment", request).await?;
            app.output.line(&response, &text)
        }
        Verb::Plug { cable, segment } => set_cable(cable, segment, false).await,
        Verb::Unplug(cable) => set_cable(cable, None, true).await,
        Verb::Capture {
            cable,
            seconds,
            out,
        } => capture(&client, cable, seconds, out).await,
    }
}

async fn capture(
    client: &Client,
    Cable {
        instance,
        interface,
    }: Cable,
    seconds: u32,
    out: Option<PathBuf>,
) -> Result<()> {
    let is_piped = out.as_deref() == Some(Path::new("-"));
    if is_piped && std::io::stdout().is_terminal() {
        return Err(Error::usage("a pcap file is not for a terminal")
            .hint("name a file with --out, or pipe it into a program"));
    }
    // Only a file that the user has named may be overwritten.
    let mut options = std::fs::File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .create_new(out.is_none());
    let path = out.unwrap_or_else(|| format!("{instance}-{interface}.pcap").into());
    let shown = format!("`{}`", nube_present::text::escape(&path.to_string_lossy()));

    let request = CapturePacketsRequest {
        instance,
        interface,
        seconds,
    };
    let mut capture = Capture::open(client, request).await?;
    let mut file: Box<dyn Write + Send> = match is_piped {
        true => Box::new(std::io::stdout()),
        false => Box::new(options.open(&path).context(&shown)?),
    };
    eprintln!("recording into {shown} for {seconds} s; Ctrl-C ends it earlier");
    while let Some(part) = capture.next().await? {
        match file.write_all(&part).and_then(|()| file.flush()) {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => break,
            written => written.context(&shown)?,
        }
    }
    Ok(())
}
