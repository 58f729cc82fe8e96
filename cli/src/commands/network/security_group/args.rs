//! Arguments of `security-group`.

use std::ffi::OsStr;

use clap::builder::{EnumValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, ArgGroup, Args, Command, Subcommand, ValueEnum};

use crate::complete;

/// Manage security groups, which filter the traffic of instances.
#[derive(Debug, Subcommand)]
pub enum SecurityGroup {
    /// Create a group that allows all outbound and no inbound traffic.
    #[command(after_help = "Then: cloudctl security-group add-rule NAME --ingress …")]
    Create {
        /// Up to 63 letters, digits, '.', '_' and '-'.
        name: String,
        /// Only instances of this network can have the group. Default: those of any network.
        #[arg(long, value_name = "NETWORK", add = complete::names("network"))]
        network: Option<String>,
        /// Up to 255 characters.
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
    },
    /// List the project's groups.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one group with its rules.
    Show {
        /// Name or id.
        #[arg(add = complete::names("security_group"))]
        group: String,
    },
    AddRule(AddRule),
    /// Remove a rule. Connections that no other rule allows are dropped.
    RemoveRule {
        /// Name or id.
        #[arg(add = complete::names("security_group"))]
        group: String,
        /// Id of the rule, as `security-group show` prints it.
        #[arg(value_name = "RULE")]
        rule: String,
    },
    /// Attach groups to an instance, which may be running.
    Attach(Members),
    /// Detach groups from an instance. An instance without groups uses the default group.
    Detach(Members),
    /// Delete a group. Fails while instances or rules refer to it.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("security_group"))]
        group: String,
    },
}

/// Add a rule that allows traffic. It also applies to running instances.
///
/// Rules are stateful: replies to allowed traffic are allowed. Adding an existing rule changes
/// nothing.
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

    /// Match inbound traffic; implied by --from.
    #[arg(long, conflicts_with_all = ["egress", "to"])]
    pub ingress: bool,

    /// Match outbound traffic; implied by --to.
    #[arg(long, conflicts_with = "from")]
    pub egress: bool,

    /// Protocol to match, or its number, 0 to 255. Only tcp and udp have ports.
    #[arg(long, value_parser = NameOrNumber)]
    pub protocol: String,

    /// Match only this type, 0 to 255: of ICMPv6 with an IPv6 range, otherwise of ICMP for IPv4.
    #[arg(long, value_name = "TYPE")]
    pub icmp_type: Option<u8>,

    /// Match only this code of the type, 0 to 255.
    #[arg(long, value_name = "CODE", requires = "icmp_type")]
    pub icmp_code: Option<u8>,

    /// Destination ports, such as 80, 8000-8100 or 80,443. Each item becomes one rule. Default:
    /// all.
    #[arg(long, value_name = "PORTS")]
    #[arg(value_parser = |text: &str| nube_types::port::parse_ranges(text).map(Ports))]
    pub port: Option<Ports>,

    /// Source: a group, a prefix list as list:NAME, or a range such as 10.0.0.0/8, 192.0.2.7 or ::/0.
    #[arg(long, value_name = "RANGE|GROUP", add = complete::names("security_group"))]
    pub from: Option<String>,

    /// Destination: a group, a prefix list or a range.
    #[arg(long, value_name = "RANGE|GROUP", add = complete::names("security_group"))]
    pub to: Option<String>,

    /// Up to 255 characters.
    #[arg(long, value_name = "TEXT")]
    pub description: Option<String>,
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

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum RuleProtocol {
    Tcp,
    Udp,
    /// ICMP and ICMPv6.
    Icmp,
    Any,
}

impl RuleProtocol {
    /// The protocol's name in the API.
    pub fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Icmp => "icmp",
            Self::Any => "any",
        }
    }
}

/// Parses a [`RuleProtocol`] or a number. Help and completion list the names.
#[derive(Debug, Clone, Copy)]
struct NameOrNumber;

impl TypedValueParser for NameOrNumber {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        if let Some(number) = value.to_str().and_then(|text| text.parse::<u8>().ok()) {
            return Ok(number.to_string());
        }
        let named = EnumValueParser::<RuleProtocol>::new().parse_ref(command, arg, value)?;
        Ok(named.word().to_owned())
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        let names = RuleProtocol::value_variants().iter();
        Some(Box::new(names.filter_map(ValueEnum::to_possible_value)))
    }
}

/// The protocol of a single packet, which cannot be `any`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Protocol {
    Tcp,
    Udp,
    Icmp,
}

impl Protocol {
    /// The protocol's name in the API.
    pub fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Icmp => "icmp",
        }
    }
}

/// A newtype, because clap would treat a `Vec` as a repeated option.
#[derive(Debug, Clone)]
pub struct Ports(pub Vec<std::ops::RangeInclusive<u16>>);
