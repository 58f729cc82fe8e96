//! Arguments of the instance commands and of `type`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, ValueEnum};

use nube_present::expiry::Expiry;
use nube_proto::v1::{InstanceState, VolumeAttachment};
use nube_types::{Labels, Mib, label};

use crate::args::{parse_seconds, size};
use crate::commands::compute::selection::Selection;
use crate::complete;

/// Launch instances from an image and wait until SSH responds.
///
/// Creates all `--count` instances or none. Progress goes to standard error, one line per stage
/// with the elapsed seconds; the result goes to standard output. If a controller fails during the
/// launch, no instance is created twice.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl launch micro
  cloudctl launch micro --name web --type n1.small --ssh-key me --label team=web
  cloudctl launch micro --count 3 --wait running -o json
  cloudctl launch micro --count 3 --dry-run
  cloudctl launch micro --user-data setup.sh
  cloudctl launch --boot-volume system --volume data")]
pub struct Launch {
    /// Host name: 1 to 63 of a-z, 0-9 and '-', starting with a letter. With --count, -1, -2, … is
    /// appended. Default: generated.
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    #[command(flatten)]
    pub template: Box<Template>,

    /// Boot from this volume instead of IMAGE. The volume outlives the instance.
    #[arg(long, value_name = "VOLUME", add = complete::names("volume"))]
    #[arg(conflicts_with_all = ["image", "disk"])]
    pub boot_volume: Option<String>,

    /// Restore an instance from this backup instead of IMAGE, with its type, network and security
    /// groups. Its disks become the volumes NAME and NAME-VOLUME, which outlive the instance.
    #[arg(long, value_name = "BACKUP", requires = "name", conflicts_with = "new_volumes", add = complete::names("backup"))]
    #[arg(conflicts_with_all = ["image", "disk", "boot_volume", "count", "dry_run", "if_revision"])]
    pub backup: Option<String>,

    /// Attach a volume before the first boot; repeat for several. PATH is the mount point in a
    /// container. Default: /mnt/VOLUME.
    #[arg(long = "volume", value_name = "VOLUME[:PATH]", value_parser = parse_volume)]
    #[arg(add = complete::names("volume"))]
    pub volumes: Vec<VolumeAttachment>,

    #[command(flatten)]
    pub devices: crate::commands::compute::hardware::Devices,

    /// Refuse to delete the instance or to replace its disk, until `cloudctl update --unprotect`.
    #[arg(long)]
    pub protect: bool,

    /// Delete the instance after this long, such as 90m, 8h or 7d, or at a time such as
    /// 2027-01-31T18:00Z.
    #[arg(long, value_name = "WHEN", value_parser = Expiry::parse, conflicts_with = "protect")]
    pub expires: Option<Expiry>,

    /// Number of instances, 1 to 100. All are created, or none.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
    pub count: u32,

    /// An unused IPv4 address in the network; not with --count. Default: the next free address.
    #[arg(long, value_name = "ADDRESS")]
    pub ip: Option<std::net::Ipv4Addr>,

    /// Give each instance a public address, which is billed until the instance is deleted.
    /// Default: the subnet's setting.
    #[arg(long, conflicts_with = "no_public_address")]
    pub public_address: bool,

    /// Give no public address, even if the subnet does by default.
    #[arg(long)]
    pub no_public_address: bool,

    /// Give this port a public address and port, as `cloudctl expose` does. Up to 8 times.
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    pub expose: Vec<String>,

    /// Give the web server on this port a name with HTTPS, as `cloudctl publish` does.
    #[arg(long, value_name = "PORT", value_parser = crate::args::parse_port)]
    pub publish: Option<u32>,

    /// Let only members of the project into that name, after a login.
    #[arg(long, requires = "publish")]
    pub publish_login: bool,

    /// Use only this node. Requires the cluster admin role.
    #[arg(long, value_name = "NODE", add = complete::names("node"))]
    pub node: Option<String>,

    /// Prefer the emptiest host (spread) or the fullest that fits (pack).
    #[arg(long, value_enum, default_value_t)]
    pub strategy: Strategy,

    #[command(flatten)]
    pub host_failure: crate::commands::compute::host_failure::HostFailure,
    /// Only show the price, the remaining quota and the placement. Exits with 6 if the launch would
    /// fail for lack of capacity or quota.
    #[arg(long)]
    pub dry_run: bool,

    /// Launch exactly as --dry-run showed at this revision. Exits with 5 and launches nothing if
    /// anything that the preview depended on has changed.
    #[arg(
        long,
        value_name = "REVISION",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub if_revision: u64,

    /// Return when SSH responds, when the instance is running, or immediately.
    #[arg(long, value_enum, default_value_t)]
    pub wait: Wait,

    /// Stop waiting after this long, 1 to 86400. The instance is kept.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "300")]
    pub wait_timeout: Duration,

    /// Continue the programs that were saved with the image, which is that of a snapshot with memory.
    #[arg(long, conflicts_with = "cold")]
    pub resume: bool,
}

fn parse_volume(text: &str) -> Result<VolumeAttachment, &'static str> {
    let (volume, path) = text.split_once(':').unwrap_or((text, ""));
    if volume.is_empty() || (text.contains(':') && !path.starts_with('/')) {
        return Err("a volume, optionally with an absolute path, such as data or data:/srv");
    }
    let volume = volume.to_owned();
    let path = path.to_owned();
    Ok(VolumeAttachment { volume, path })
}

// No doc comment: clap would show it instead of the command's help.
#[derive(Debug, Args)]
pub struct Template {
    /// Name or id of the image (`cloudctl image list`).
    #[arg(value_name = "IMAGE", required = true, add = complete::names("image"))]
    pub image: Option<String>,

    /// Kind of instance, if the image supports both. Default: the kind of --type, otherwise a VM.
    #[arg(long, value_enum)]
    pub kind: Option<Kind>,

    /// Instance type, from `cloudctl type list`. Default: the smallest that fits the image.
    #[arg(long = "type", value_name = "TYPE", add = complete::names("instance_type"))]
    pub instance_type: Option<String>,

    /// Disk size, such as 20G or 1.5T; a bare number is GiB. The default is the type's.
    #[arg(long, value_name = "GIB", value_parser = size(Mib::GIB, 1..=65_536 * 1024))]
    pub disk: Option<u64>,

    /// Registered key that may log in, name or id; repeat for several, 16 at
    /// most. Default: the project's only key.
    #[arg(long = "ssh-key", value_name = "KEY", add = complete::names("ssh_key"))]
    pub ssh_keys: Vec<String>,

    /// A script (`#!`) or cloud-config that runs once as root, 16 KiB at most; `-` is standard
    /// input. `cloudctl show` reports the result.
    #[arg(long, value_name = "FILE")]
    pub user_data: Option<PathBuf>,

    /// Set or override an environment variable of an application; repeat for several.
    #[arg(long, value_name = "NAME=VALUE", conflicts_with = "user_data")]
    pub env: Vec<String>,

    /// Replace the command of an application's image; repeat for each argument, in order.
    #[arg(long, value_name = "ARGUMENT", allow_hyphen_values = true)]
    #[arg(conflicts_with = "user_data")]
    pub command: Vec<String>,

    /// Whether to restart an application when it exits. Default: no.
    #[arg(long, value_enum, conflicts_with = "user_data")]
    pub restart: Option<Restart>,

    /// Labels, such as team=web or env=prod,team=web; 50 at most. `\,` is a literal comma.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label::parse)]
    pub labels: Vec<Labels>,

    /// Network, by name or id. Default: the network `default`.
    #[arg(long, value_name = "NETWORK", add = complete::names("network"))]
    pub network: Option<String>,

    /// Subnet of that network, name or id. Default: the first with a free address.
    #[arg(long, value_name = "SUBNET", add = complete::names("subnet"))]
    pub subnet: Option<String>,

    /// Security group, by name or id; repeat for several, 5 at most. Default: the group `default`.
    #[arg(long = "security-group", value_name = "GROUP", add = complete::names("security_group"))]
    pub security_groups: Vec<String>,

    /// Give it a further interface on this segment; repeat for several, 8 at most.
    #[arg(long = "segment", value_name = "SEGMENT", add = complete::names("segment"))]
    pub segments: Vec<String>,

    /// Let its routed interface reach only its host. `ssh`, `exec` and the console still work.
    #[arg(long, requires = "segments")]
    pub no_way_out: bool,

    /// Use only hosts in this zone.
    #[arg(long, value_name = "ZONE")]
    pub zone: Option<String>,

    /// Isolation between guests that the host must provide.
    #[arg(long, value_enum, default_value_t)]
    pub isolation: Isolation,

    /// Minimum accelerator of the host. tcg is software emulation, so any host has it.
    #[arg(long, value_parser = ["kvm", "tcg"])]
    pub accelerator: Option<String>,

    /// Perform a full boot. By default, a VM resumes from the image's boot snapshot if the host has
    /// one, which is faster.
    #[arg(long)]
    pub cold: bool,

    /// Create a further disk of this size, which is deleted with its instance; repeat for several.
    #[arg(long = "new-volume", value_name = "GIB", value_parser = size(Mib::GIB, 1..=65_536 * 1024))]
    pub new_volumes: Vec<u64>,

    #[command(flatten)]
    pub behavior: crate::commands::compute::behavior::Behavior,

    #[command(flatten)]
    pub sleep: crate::commands::compute::sleep::Policy,
}

/// Launch copies of an instance, each with its own identity.
///
/// The source's disk is copied as by `cloudctl snapshot create`; a running source keeps running.
/// Each clone gets a new name, addresses, host key and ids, which are verified from inside if a
/// guest agent responds. SSH keys, labels, network and security groups are inherited from the
/// source.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl clone web web-copy
  cloudctl clone web worker --count 3")]
pub struct Clone {
    /// Instance to copy.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    pub instance: String,

    /// Host name of the clone. With --count, -1, -2, … is appended.
    #[arg(value_name = "NEW")]
    pub name: String,

    /// Number of clones, 1 to 100. All are created, or none.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100))]
    pub count: u32,

    /// Instance type; its disk must be at least as large as the source's. Default: the source's
    /// type.
    #[arg(long = "type", value_name = "TYPE", add = complete::names("instance_type"))]
    pub instance_type: Option<String>,

    /// Continue the source's programs in each clone, instead of booting it. Running programs keep
    /// the IDs, random state and secrets that they have read.
    #[arg(long)]
    pub memory: bool,

    /// Return when SSH responds, when the instance is running, or immediately.
    #[arg(long, value_enum, default_value_t)]
    pub wait: Wait,

    /// Stop waiting after this long, 1 to 86400. The instance is kept.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "300")]
    pub wait_timeout: Duration,
}

/// Show an instance's identity: ids, addresses and keys.
///
/// These values are new in every clone and persist across stop, start and reboot. Values that Nube
/// cannot set itself are marked.
#[derive(Debug, Args)]
pub struct Identity {
    /// Name or id.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    pub instance: String,

    /// Also read the values inside the guest, as `exec` does, and fail if they differ.
    #[arg(long)]
    pub check: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// A virtual machine with its own kernel and devices.
    #[value(alias = "vm")]
    Machine,
    /// A container that shares the host's kernel: smaller and faster to start.
    Container,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Strategy {
    #[default]
    Spread,
    Pack,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Isolation {
    /// Any host.
    #[default]
    Any,
    /// Emulated VMs, for which QEMU guarantees no isolation.
    None,
    /// At least container isolation: a shared kernel with separate user ids.
    SharedKernel,
    /// Hardware virtualization; excludes containers.
    Hardware,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Restart {
    /// Never restart; `show` reports the exit code.
    No,
    /// Restart unless the exit code is 0.
    OnFailure,
    /// Always restart.
    Always,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Wait {
    /// The guest's SSH server responds.
    #[default]
    Ssh,
    /// The instance is running.
    Running,
    /// The placement is committed.
    None,
}

/// List instances.
#[derive(Debug, Args)]
pub struct List {
    /// Only instances that carry this label; repeat for several.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label::parse)]
    pub labels: Vec<Labels>,

    /// Only instances whose name, id or private address contains this text.
    #[arg(long, value_name = "TEXT")]
    pub search: Option<String>,

    /// Only instances in this state.
    #[arg(long, value_parser = state())]
    pub state: Option<InstanceState>,

    /// Include instances deleted within the last hour.
    #[arg(short, long)]
    pub all: bool,

    /// Of all projects. Requires a cluster role.
    #[arg(long)]
    pub all_projects: bool,

    /// Sort order.
    #[arg(long, value_enum, default_value_t = Order::Name)]
    pub sort: Order,
}

fn state() -> impl TypedValueParser<Value = InstanceState> {
    let words = "pending starting running stopping stopped deleting deleted failed";
    PossibleValuesParser::new(words.split(' ')).try_map(|word| {
        let name = format!("INSTANCE_STATE_{}", word.to_uppercase());
        InstanceState::from_str_name(&name).ok_or("not a state")
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Order {
    /// By name.
    Name,
    /// Newest first.
    Age,
}

/// Show the details of an instance.
#[derive(Debug, Args)]
pub struct Show {
    /// Name or id.
    #[arg(value_name = "NAME", add = complete::names("instance"))]
    pub instance: String,

    /// Print only the user-data. Requires the member role.
    #[arg(long)]
    pub user_data: bool,
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Args)]
pub struct Change {
    #[command(flatten)]
    pub selection: Selection,

    /// Wait until the change is complete.
    #[arg(long)]
    pub wait: bool,

    /// Stop waiting after this long, 1 to 86400.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "300")]
    pub wait_timeout: Duration,
}

#[derive(Debug, Args)]
pub struct Delete {
    #[command(flatten)]
    pub change: Change,

    /// With --label: delete without asking.
    #[arg(short, long, requires = "labels")]
    pub yes: bool,
}

#[derive(Debug, Args)]
pub struct ForceChange {
    #[command(flatten)]
    pub change: Change,

    /// Skip the graceful shutdown.
    #[arg(short, long)]
    pub force: bool,
}

/// Print the recent output of an instance's serial console.
///
/// Terminal escape sequences are removed.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl logs web
  cloudctl logs web -f
  cloudctl logs web -f --raw > web.log

--follow continues across reboots and controller failures until Ctrl-C, or until
the instance is deleted. After a lost connection it resumes after the last byte
printed. If the guest has printed more than 64 KiB in the meantime, a warning on
standard error reports that output may be missing.")]
pub struct Logs {
    /// Name or id.
    #[arg(value_name = "NAME", add = complete::names("instance"))]
    pub instance: String,

    /// Keep printing new output.
    #[arg(short, long)]
    pub follow: bool,

    /// Number of recent bytes to print, 1 to 1048576. [default: 65536]
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    #[arg(value_parser = clap::value_parser!(u64).range(0..=1_048_576))]
    pub bytes: u64,

    /// Print the output unfiltered. Its escape sequences can control your terminal.
    #[arg(long)]
    pub raw: bool,
}

/// Attach to an instance's serial console.
///
/// Needs no network or keys in the guest. Press Enter for a prompt; the micro image opens a root
/// shell. Press Ctrl-] to detach. Only one client can be attached: a second one takes over, and the
/// first is notified. The guest's output reaches your terminal unfiltered.
///
/// If standard input is a pipe or a file, its bytes are sent unchanged, and the command then exits
/// once the guest has printed nothing for --linger seconds.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl console web
  printf '\\nuname -a\\n' | cloudctl console web --linger 5")]
pub struct Console {
    /// Name or id.
    #[arg(value_name = "NAME")]
    pub instance: String,

    /// After standard input ends, exit once the guest has printed nothing for this long, 1 to
    /// 86400. Ignored on a terminal.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "2")]
    pub linger: Duration,
}
