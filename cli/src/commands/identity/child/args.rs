//! Arguments of `child`, and the limits that `class` shares.

use clap::{Args, Subcommand, ValueEnum};
use jiff::tz::TimeZone;
use nube_client::error::Error;
use nube_present::expiry::parse_span;
use nube_present::quota::{parse_count, parse_size};
use nube_present::resource::identity::child;
use nube_present::sleep::parse_after;
use nube_proto::v1::{ChildLimits, ChildQuota};

use crate::args::parse_positive_amount;
use crate::output::now_ms;

#[derive(Debug, Subcommand)]
pub enum Child {
    /// Let the project's admins create child projects and classes.
    ///
    /// Existing children stay if you lower the numbers. Requires the cluster admin role.
    #[command(after_help = "Example: cloudctl child allow --project school --children 40")]
    Allow {
        /// Most children at one time; 0 allows no new ones.
        #[arg(long, value_name = "N")]
        children: u32,
        /// Most invitations to all children within 7 days. Default: three for each child.
        #[arg(long, value_name = "N")]
        invitations: Option<u32>,
    },
    /// Create the project PARENT.NAME, in which the parent's admins are admins.
    ///
    /// Its quota comes out of the parent's, and the parent pays for it. By default it may have one
    /// instance of 1 vCPU, 2 GiB of memory and 20 GiB of disk, and 2 SSH keys. To delete it, use
    /// `project delete --with-contents`.
    #[command(after_help = "Example: cloudctl child create ci --limit 20 --per month")]
    Create {
        /// Its name, without the parent's.
        name: String,
        #[command(flatten)]
        settings: Settings,
    },
    /// List the project's children with their spending; also with -o csv.
    #[command(visible_alias = "ls")]
    List,
    /// Change a child's limits or quota. Those that you do not name stay.
    #[command(after_help = "Example: cloudctl child update ci --limit 30")]
    Update {
        /// Id, or name with or without the parent's.
        child: String,
        #[command(flatten)]
        settings: Settings,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum AtLimit {
    /// Instances keep their memory, and continue when the limit is raised.
    Sleep,
    /// Instances shut down.
    Stop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Period {
    Month,
    Lifetime,
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Default, PartialEq, Args)]
#[group(skip)]
#[command(next_help_heading = "Limits of each child project")]
pub struct Settings {
    /// Hard spending limit, in the cluster's currency and without VAT, or `none`.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_limit, allow_negative_numbers = true)]
    limit: Option<i64>,
    /// The time that --limit covers. A new child has `lifetime`.
    #[arg(long, value_name = "PERIOD")]
    per: Option<Period>,
    /// Whether instances `sleep` or `stop` at the limit. In a new child they sleep.
    #[arg(long, value_name = "ACTION", hide_possible_values = true)]
    at_limit: Option<AtLimit>,
    /// When instances stop: the end of a day such as 2027-07-31, a time such as
    /// 2027-07-31T18:00+02:00, a duration from now such as 90d, or `never`. Dates are in UTC, but
    /// `class` uses the zone of the class's hours if it has any.
    #[arg(long, value_name = "DATE")]
    ends: Option<String>,
    /// Time from the end until the child is deleted with its contents. A new child has 14d.
    #[arg(long, value_name = "DURATION", value_parser = parse_grace)]
    grace: Option<u32>,
    /// Instance types that it may launch, separated by commas, or `all`.
    #[arg(long, value_name = "TYPES")]
    allowed_types: Option<String>,
    /// Instances sleep after at most this idle time, such as 30m; `off` lets the child decide.
    #[arg(long, value_name = "DURATION", value_parser = parse_after)]
    sleep_after: Option<u32>,
    /// Instances that are not deleted.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    instances: Option<u64>,
    /// Total virtual CPUs of those instances.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    vcpus: Option<u64>,
    /// Total memory of those instances.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    memory_mib: Option<u64>,
    /// Total disk size of those instances.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    disk_mib: Option<u64>,
    /// Registered SSH keys.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    ssh_keys: Option<u64>,
    /// Images.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    images: Option<u64>,
    /// Total size of image files.
    #[arg(long, value_name = "MIB", value_parser = parse_size)]
    image_mib: Option<u64>,
    /// Elastic and ephemeral addresses.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    addresses: Option<u64>,
    /// Exposed ports.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    exposed_ports: Option<u64>,
    /// Published names.
    #[arg(long = "names", value_name = "N", value_parser = parse_count)]
    published_names: Option<u64>,
    /// PCI devices, such as GPUs.
    #[arg(long, value_name = "N", value_parser = parse_count)]
    devices: Option<u64>,
}

impl Settings {
    /// Returns the limits, with `--ends` read in `zone`.
    pub fn limits(&self, zone: &TimeZone) -> Result<ChildLimits, Error> {
        let ends_at_ms = self.ends.as_deref().map(|text| parse_end(text, zone));
        let types = self
            .allowed_types
            .as_deref()
            .map(|types| if types == "all" { "" } else { types });
        Ok(ChildLimits {
            spending_nanos: self.limit,
            monthly: self.per.map(|period| period == Period::Month),
            sleep_at_limit: self.at_limit.map(|action| action == AtLimit::Sleep),
            instance_types: types.map(str::to_owned),
            idle_sleep_seconds: self.sleep_after,
            ends_at_ms: ends_at_ms.transpose()?,
            grace_seconds: self.grace,
        })
    }

    pub fn quota(&self) -> ChildQuota {
        ChildQuota {
            instances: self.instances,
            vcpus: self.vcpus,
            memory_mib: self.memory_mib,
            disk_mib: self.disk_mib,
            ssh_keys: self.ssh_keys,
            images: self.images,
            addresses: self.addresses,
            image_mib: self.image_mib,
            exposed_ports: self.exposed_ports,
            names: self.published_names,
            devices: self.devices,
        }
    }
}

/// A typed 0 is refused, because the API takes it for no limit.
fn parse_limit(text: &str) -> Result<i64, String> {
    match text {
        "none" => Ok(0),
        _ => parse_positive_amount(text),
    }
}

fn parse_end(text: &str, zone: &TimeZone) -> Result<u64, Error> {
    match text {
        "never" => Ok(0),
        _ => child::parse_future(text, now_ms(), zone)
            .map_err(|rule| Error::usage(format!("--ends `{text}`: {rule}"))),
    }
}

fn parse_grace(text: &str) -> Result<u32, &'static str> {
    let seconds = parse_span(text).and_then(|seconds| seconds.try_into().ok());
    seconds.ok_or("a duration such as 12h or 14d")
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_end_date_is_read_in_the_given_zone() {
        let settings = Settings {
            ends: Some("2999-07-31".to_owned()),
            ..Settings::default()
        };
        let end_ms = |zone: TimeZone| settings.limits(&zone).expect("a date").ends_at_ms();
        let western = TimeZone::fixed(jiff::tz::offset(-8));
        assert_eq!(end_ms(western) - end_ms(TimeZone::UTC), 8 * 3_600_000);
    }
}
