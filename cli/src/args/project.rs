//! Arguments of `project`.

use clap::{Args, Subcommand, ValueEnum};
use nube_types::Mib;

use crate::complete;

/// Who owns instances, keys and images, and how much of each.
#[derive(Debug, Subcommand)]
pub enum Project {
    /// Make a project with its own network.
    ///
    /// What no flag says is as the cell gives it to new projects. Needs admin of
    /// the cell.
    #[command(after_help = "Example: cloudctl project create web --instances 10 --vcpus 20")]
    Create {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
        #[command(flatten)]
        quota: Quota,
    },
    /// List the projects that you may see: what is used, of how much.
    #[command(visible_alias = "ls")]
    List,
    /// Show one project. Default: the one that calls go to.
    Show {
        /// Name or id.
        #[arg(add = complete::names("project"))]
        name: Option<String>,
    },
    /// Show a quota, or set the parts of it that flags name.
    ///
    /// What exists stays, even above it. Setting needs admin of the cell.
    #[command(after_help = "Example: cloudctl project quota web --instances 20 --images unlimited")]
    Quota {
        /// Name or id. Default: the project that calls go to.
        #[arg(add = complete::names("project"))]
        name: Option<String>,
        #[command(flatten)]
        quota: Quota,
    },
    /// Show what separates the project's instances from others at least, or set it.
    ///
    /// `--min hardware` refuses containers, and machines on hosts that only emulate.
    /// What exists stays. Setting needs admin of the project.
    #[command(after_help = "Example: cloudctl project isolation web --min hardware")]
    Isolation {
        /// Name or id. Default: the project that calls go to.
        #[arg(add = complete::names("project"))]
        name: Option<String>,
        /// The weakest that new instances may have.
        #[arg(long, value_enum)]
        min: Option<Isolation>,
        /// Set what the project's own admins cannot go below. Needs admin of the cell.
        #[arg(long, requires = "min")]
        binding: bool,
    },
    /// Delete a project; refused while anything is left in it.
    ///
    /// Its usage and its bill stay. Asks for the name to be typed. Needs admin of
    /// the cell.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("project"))]
        name: String,
        #[command(flatten)]
        confirm: super::Confirm,
    },
}

/// What separates an instance from others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Isolation {
    /// Anything will do.
    None,
    /// A container's: the host's kernel is shared, with users of its own.
    SharedKernel,
    /// Hardware virtualisation.
    Hardware,
}

// No doc comment: clap would show it instead of the verb's own text.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
#[command(next_help_heading = "Quota (a number, or `unlimited`)")]
pub struct Quota {
    /// Instances that are not deleted.
    #[arg(long, value_name = "N", value_parser = parse_amount)]
    pub instances: Option<u64>,

    /// Virtual CPUs of those instances together.
    #[arg(long, value_name = "N", value_parser = parse_amount)]
    pub vcpus: Option<u64>,

    /// Their memory together.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    pub memory_mib: Option<u64>,

    /// Their disks together.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    pub disk_mib: Option<u64>,

    /// Registered SSH keys.
    #[arg(long, value_name = "N", value_parser = parse_amount)]
    pub ssh_keys: Option<u64>,

    /// Images.
    #[arg(long, value_name = "N", value_parser = parse_amount)]
    pub images: Option<u64>,

    /// Their files together, with those on their way.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    pub image_mib: Option<u64>,
}

/// In the contract the largest number stands for no limit.
pub const UNLIMITED: u64 = u64::MAX;

fn parse_size(text: &str) -> Result<u64, String> {
    match text {
        "unlimited" => Ok(UNLIMITED),
        _ => Mib::parse(text, Mib(1)).map(|size| size.0),
    }
}

fn parse_amount(text: &str) -> Result<u64, String> {
    match text {
        "unlimited" => Ok(UNLIMITED),
        _ => text
            .parse()
            .map_err(|_| "a whole number, or `unlimited`".to_owned()),
    }
}
