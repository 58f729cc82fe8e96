//! Arguments of `node`.

use clap::{Args, Subcommand};
use nube_types::{Labels, Mib, label};

use crate::complete;

/// Hosts that run instances.
#[derive(Debug, Subcommand)]
pub enum Node {
    /// Capacity, accelerator and state of each host.
    #[command(visible_alias = "ls")]
    List,
    /// Show one host.
    Show {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
    },
    /// Let one more host join: prints a one-time token, good for ten minutes, and
    /// the command to use it with. The name of a silent host gives its identity
    /// to a new installation.
    ///
    /// What no option names is bounded by what the host says first; later its agent
    /// may only say less.
    #[command(after_help = "Example: cloudctl node add rack-7 --memory-mib 65536 --isolation none")]
    Add {
        /// RFC 1123 label, unique among the hosts.
        name: String,
        #[command(flatten)]
        ceiling: Ceiling,
    },
    /// Say that a host is gone for ever: its disks are lost, its key is void.
    ///
    /// Instances that may be replaced begin anew on other hosts; all others are
    /// `failed` and cost nothing since the host's last sign of life. Needs admin of
    /// the cell.
    #[command(visible_alias = "rm")]
    Remove {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// Also while its agent answers: somebody else may have its key.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        confirm: super::Confirm,
    },
    /// Take no new instances; running ones stay.
    Drain {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
    },
    /// Take instances again.
    Uncordon {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
    },
    /// Set labels of a host (KEY=VALUE), or remove them (KEY-).
    ///
    /// They count together with those the host's agent reports, and win over
    /// them.
    #[command(after_help = "Example: cloudctl node label node-1 disk=ssd rack=b2 old-")]
    Label {
        /// Name or id.
        #[arg(add = complete::names("node"))]
        node: String,
        /// What to set or to remove.
        #[arg(value_name = "KEY=VALUE|KEY-", required = true, value_parser = parse_label_edit)]
        labels: Vec<LabelEdit>,
    },
}

// No doc comment: clap would show it instead of the verb's own text.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
#[command(next_help_heading = "The most that the host may say of itself")]
pub struct Ceiling {
    /// Cores for guests.
    #[arg(long, value_name = "N")]
    pub vcpus: Option<u32>,
    /// Memory for guests.
    #[arg(long, value_name = "MIB", value_parser = super::size(Mib(1), 0..=u64::MAX))]
    pub memory_mib: Option<u64>,
    /// Disk for guests.
    #[arg(long, value_name = "MIB", value_parser = super::size(Mib(1), 0..=u64::MAX))]
    pub disk_mib: Option<u64>,
    /// How guests run there.
    #[arg(long, value_parser = ["kvm", "tcg"])]
    pub accelerator: Option<String>,
    /// What keeps guests apart there.
    #[arg(long, value_parser = ["hardware", "none"])]
    pub isolation: Option<String>,
}

/// One change of a label.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LabelEdit {
    Set(Labels),
    Remove(String),
}

fn parse_label_edit(text: &str) -> Result<LabelEdit, String> {
    if let Ok(labels) = label::parse(text) {
        return Ok(LabelEdit::Set(labels));
    }
    match text.strip_suffix('-') {
        Some(key) if !key.is_empty() && !key.contains('=') => Ok(LabelEdit::Remove(key.to_owned())),
        _ => Err("KEY=VALUE sets a label, KEY- removes it".to_owned()),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn labels_are_set_and_removed() {
        let set = |key: &str, value: &str| Ok(LabelEdit::Set([(key.into(), value.into())].into()));
        assert_eq!(parse_label_edit("disk=ssd"), set("disk", "ssd"));
        assert_eq!(parse_label_edit("a=b-"), set("a", "b-"));
        assert_eq!(
            parse_label_edit("old-"),
            Ok(LabelEdit::Remove("old".into()))
        );
        for bad in ["", "-", "=x", "old", "=-"] {
            let outcome = parse_label_edit(bad);
            assert!(outcome.is_err(), "{bad}: {outcome:?}");
        }
    }
}
