//! Arguments of `project`.

use clap::{Args, Subcommand, ValueEnum};
pub use nube_present::quota::UNLIMITED;
use nube_present::quota::{parse_count, parse_size};

use crate::commands::identity::principal::args::parse_ttl;
use crate::complete;

/// Manage projects, which own instances, keys and images, and their quotas.
#[derive(Debug, Subcommand)]
pub enum Project {
    /// Create a project with its own network.
    ///
    /// Limits that you omit get the cluster's defaults. Requires the cluster admin role.
    #[command(after_help = "Example: cloudctl project create web --instances 10 --vcpus 20")]
    Create {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
        #[command(flatten)]
        quota: Quota,
    },
    Onboard(Onboard),
    /// List the projects that you may read, with their usage and quotas.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one project. Default: the current project.
    Show {
        /// Name or id.
        #[arg(add = complete::names("project"))]
        name: Option<String>,
    },
    /// Show a project's quota, or set the given limits.
    ///
    /// Existing resources are kept even if they exceed the new quota. Setting limits requires the
    /// cluster admin role.
    #[command(after_help = "Example: cloudctl project quota web --instances 20 --images unlimited")]
    Quota {
        /// Name or id. Default: the current project.
        #[arg(add = complete::names("project"))]
        name: Option<String>,
        #[command(flatten)]
        quota: Quota,
    },
    /// Show or set the minimum isolation of a project's instances.
    ///
    /// `--min hardware` rejects containers and emulated VMs. Existing instances are not affected.
    /// Setting it requires the project admin role.
    #[command(after_help = "Example: cloudctl project isolation web --min hardware")]
    Isolation {
        /// Name or id. Default: the current project.
        #[arg(add = complete::names("project"))]
        name: Option<String>,
        /// Weakest isolation allowed for new instances.
        #[arg(long, value_enum)]
        min: Option<Isolation>,
        /// Set a minimum that the project's admins cannot lower. Requires the cluster admin role.
        #[arg(long, requires = "min")]
        binding: bool,
    },
    #[command(visible_alias = "rm")]
    Delete(Delete),
}

/// Delete a project. Without --with-contents it must be empty, and the error lists what is left.
///
/// Its usage records and invoices are kept. You must confirm by typing the name. Requires the
/// cluster admin role or, with --with-contents, the project admin role.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl project delete acme --with-contents")]
pub struct Delete {
    /// Name or id.
    #[arg(add = complete::names("project"))]
    pub name: String,
    /// Also delete its instances, disks, backups and everything else in it, and the accounts that
    /// have no other role.
    #[arg(long)]
    pub with_contents: bool,
    /// Delete this instance in spite of its delete protection; repeat for several.
    #[arg(long, value_name = "INSTANCE", requires = "with_contents")]
    pub protected: Vec<String>,
    #[command(flatten)]
    pub confirm: crate::args::Confirm,
    #[command(flatten)]
    pub wait: crate::commands::cluster::operation::Wait,
}

/// Create a project, its first user and a credentials file for that user.
///
/// The user is the project's admin. Hand the file over privately; `cloudctl login FILE` and other
/// gRPC clients need nothing else. Requires the cluster admin role.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl project onboard acme --user alice --instances 10")]
pub struct Onboard {
    /// Name of the project: up to 63 letters, digits, '.', '_' and '-'.
    pub name: String,
    /// Name of the new user, unique in the cluster.
    #[arg(long, value_name = "NAME")]
    pub user: String,
    /// The new credentials file. Default: NAME.toml.
    #[arg(long, value_name = "FILE")]
    pub out: Option<std::path::PathBuf>,
    /// Address under which the user reaches a controller; repeat for several. Default: the
    /// controllers' own addresses.
    #[arg(long = "endpoint", value_name = "HOST:PORT", value_parser = parse_endpoint)]
    pub endpoints: Vec<String>,
    /// Lifetime of the access key, such as 12h or 90d, or `never`.
    #[arg(long, value_name = "DURATION", value_parser = parse_ttl, default_value = "never")]
    pub ttl: std::time::Duration,
    #[command(flatten)]
    pub quota: Quota,
}

fn parse_endpoint(text: &str) -> Result<String, &'static str> {
    crate::config::check_endpoint(text).map(|()| text.to_owned())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Isolation {
    /// No requirement.
    None,
    /// Container isolation: a shared kernel with separate user ids.
    SharedKernel,
    /// Hardware virtualization.
    Hardware,
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
#[command(next_help_heading = "Quota (a number, or `unlimited`)")]
pub struct Quota {
    /// Instances that are not deleted.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub instances: Option<u64>,

    /// Total virtual CPUs of those instances.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub vcpus: Option<u64>,

    /// Total memory of those instances.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    pub memory_mib: Option<u64>,

    /// Total disk size of those instances.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    pub disk_mib: Option<u64>,

    /// Registered SSH keys.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub ssh_keys: Option<u64>,

    /// Images.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub images: Option<u64>,

    /// Total size of image files, including uploads in progress.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    pub image_mib: Option<u64>,

    /// Elastic and ephemeral addresses.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub addresses: Option<u64>,

    /// Most ports that the project may expose.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub exposed_ports: Option<u64>,
    /// Published names.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub names: Option<u64>,
    /// PCI devices, such as GPUs, that its instances' types may ask for. Default: none.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    pub devices: Option<u64>,
}
