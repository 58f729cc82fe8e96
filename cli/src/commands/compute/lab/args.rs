//! The arguments of the `lab` commands.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::args::{Confirm, parse_seconds};
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Lab {
    Up(Up),
    /// List the project's labs.
    #[command(visible_alias = "ls")]
    List,
    /// Show a lab's servers and their cables.
    Show(Named),
    /// Give each server a new disk and the cables of the lab's file, and launch the missing ones.
    Reset {
        #[command(flatten)]
        lab: Named,
        #[command(flatten)]
        wait: Wait,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Put all of a lab's servers to sleep.
    Sleep(Named),
    /// Wake a lab's servers, and start those that are stopped.
    #[command(visible_alias = "start")]
    Wake(Named),
    /// Stop all of a lab's servers.
    Stop(Named),
    /// Delete a lab with its servers, their disks and its segments.
    #[command(visible_alias = "rm")]
    Delete {
        #[command(flatten)]
        lab: Named,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Show what the operator has set for labs.
    Settings,
    /// Let containers on segments configure their network, in a project and its children.
    ///
    /// That opens more of the host's kernel to them. It needs the role of a cluster admin.
    #[command(after_help = "Example: cloudctl lab allow --project teaching")]
    Allow {
        /// Take the permission back, and stop the containers that have it.
        #[arg(long)]
        revoke: bool,
    },
    /// Say which image stands for one of Kathará's, in all projects.
    #[command(after_help = "Example: cloudctl lab map-image kathara/bind network-lab")]
    MapImage {
        /// Kathará's name of the image.
        name: String,
        /// An image for system containers. Leave it out to remove the entry.
        #[arg(add = complete::names("image"))]
        image: Option<String>,
    },
}

/// Show a lab's plan and price, and make the servers and segments that are missing.
///
/// Existing servers stay as they are until `lab reset`.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl lab up routing.toml")]
pub struct Up {
    /// A lab file, a Kathará folder, or a ZIP archive of one.
    #[arg(value_name = "FILE")]
    pub path: PathBuf,
    /// Default: the name in the file, or else that of the file or the folder.
    #[arg(long)]
    pub name: Option<String>,
    /// Only store the lab, for `class create --lab`.
    #[arg(long)]
    pub without_servers: bool,
    /// Show the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub wait: Wait,
}

#[derive(Debug, Args)]
pub struct Named {
    /// The lab's name or id.
    #[arg(add = complete::names("lab"))]
    pub lab: String,
}

#[derive(Debug, Args)]
pub struct Wait {
    /// Return as soon as the request is accepted.
    #[arg(long)]
    pub no_wait: bool,
    /// Wait this long for each server, and as long again for its start script.
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "180")]
    pub wait_timeout: Duration,
}
