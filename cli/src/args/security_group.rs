//! Arguments of `security-group`.

use clap::{ArgGroup, Args, Subcommand, ValueEnum};

use crate::complete;

/// What instances may send and receive.
#[derive(Debug, Subcommand)]
pub enum SecurityGroup {
    /// Make a group that lets everything out and nothing in.
    #[command(after_help = "Then: cloudctl security-group add-rule NAME --ingress …")]
    Create {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
    },
    /// List the project's groups.
    #[command(visible_alias = "ls")]
    List,
    /// Show one group with its rules.
    Show {
        /// Name or id.
        #[arg(add = complete::names("security_group"))]
        group: String,
    },
    AddRule(AddRule),
    /// Take a rule away; connections that no rule allows any more are cut.
    RemoveRule {
        /// Name or id.
        #[arg(add = complete::names("security_group"))]
        group: String,
        /// Id of the rule, as `security-group show` prints it.
        #[arg(value_name = "RULE")]
        rule: String,
    },
    /// Give an instance further groups; it may run meanwhile.
    Attach(Members),
    /// Take groups from an instance. One without any has the group `default`.
    Detach(Members),
    /// Delete a group; refused while instances carry it or rules name it.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("security_group"))]
        group: String,
    },
}

/// Allow one thing more, on running guests too.
///
/// Rules are stateful: answers to what was allowed pass. Adding a rule that is
/// there already changes nothing.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("peer").required(true).args(["from", "to"])))]
#[command(after_help = "Examples:
  cloudctl security-group add-rule web --ingress --protocol tcp --port 80 --from 0.0.0.0/0
  cloudctl security-group add-rule db --ingress --protocol tcp --port 5432 --from web
  cloudctl security-group add-rule db --egress --protocol any --to 10.0.0.0/8")]
pub struct AddRule {
    /// Name or id.
    #[arg(add = complete::names("security_group"))]
    pub group: String,

    /// To the instances; --from says the same.
    #[arg(long, conflicts_with_all = ["egress", "to"])]
    pub ingress: bool,

    /// From the instances; --to says the same.
    #[arg(long, conflicts_with = "from")]
    pub egress: bool,

    /// Which packets; icmp and any have no ports.
    #[arg(long, value_enum)]
    pub protocol: RuleProtocol,

    /// Of the receiver, as 80, 8000-8100 or 80,443, with a rule for each. Default: all.
    #[arg(long, value_name = "PORTS")]
    #[arg(value_parser = |text: &str| nube_types::port::parse_ranges(text).map(Ports))]
    pub port: Option<Ports>,

    /// Who may send: a range, as 10.0.0.0/8, 192.0.2.7 or ::/0, or a group.
    #[arg(long, value_name = "RANGE|GROUP", add = complete::names("security_group"))]
    pub from: Option<String>,

    /// Who may receive: a range or a group.
    #[arg(long, value_name = "RANGE|GROUP", add = complete::names("security_group"))]
    pub to: Option<String>,
}

/// An instance and groups.
#[derive(Debug, Args)]
pub struct Members {
    /// Name or id of the instance.
    #[arg(add = complete::names("instance"))]
    pub instance: String,

    /// Names or ids; an instance has 5 at most.
    #[arg(value_name = "GROUP", required = true, add = complete::names("security_group"))]
    pub groups: Vec<String>,
}

/// What a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RuleProtocol {
    Tcp,
    Udp,
    /// Both families.
    Icmp,
    Any,
}

impl RuleProtocol {
    /// The contract's word.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Icmp => "icmp",
            Self::Any => "any",
        }
    }
}

/// What a single packet can be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    Tcp,
    Udp,
    Icmp,
}

impl Protocol {
    /// The contract's word.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Icmp => "icmp",
        }
    }
}

/// A type of its own: clap would take a `Vec` for a repeated option.
#[derive(Debug, Clone)]
pub struct Ports(pub Vec<std::ops::RangeInclusive<u16>>);
