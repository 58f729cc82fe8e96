//! Validates request fields. Each error names the field and the rule.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::str::FromStr;

use nube_billing::{UtcDay, UtcMonth};
use nube_state::compute::instance::behavior::Behavior;
use nube_types::limits::{DESCRIPTION_CHARS_MAX, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX};
use nube_types::net::InvalidPrefix;
use nube_types::{Labels, Name, Nanos, label};
use tonic::Status;

use super::status::invalid;

/// Parses a text with `read`, or returns `None` if it is empty.
pub fn optional<T>(
    text: &str,
    read: impl FnOnce(&str) -> Result<T, Status>,
) -> Result<Option<T>, Status> {
    (!text.is_empty()).then(|| read(text)).transpose()
}

/// Limits the number of entries in a list.
pub fn at_most(field: &str, count: usize, max: usize) -> Result<(), Status> {
    if count > max {
        return Err(invalid(field, format!("at most {max}")));
    }
    Ok(())
}

/// The name of something that appears neither in DNS nor in a certificate.
pub fn name(field: &str, text: &str) -> Result<Name, Status> {
    Name::general(text).map_err(|error| invalid(field, error.to_string()))
}

pub fn host_name(field: &str, text: &str) -> Result<Name, Status> {
    Name::new(text).map_err(|error| invalid(field, error.to_string()))
}

/// A text of printable ASCII up to a length, possibly empty.
pub fn printable(field: &str, text: &str, bytes_max: usize) -> Result<String, Status> {
    let is_printable = |b: u8| (0x20..0x7f).contains(&b);
    if text.len() > bytes_max || !text.bytes().all(is_printable) {
        let rule = format!("at most {bytes_max} printable ASCII characters");
        return Err(invalid(field, rule));
    }
    Ok(text.to_owned())
}

/// A volume's mount point. Keeps an oversized one out of the log; `apply` checks its form.
pub fn path(field: &str, text: &str) -> Result<String, Status> {
    const PATH_BYTES_MAX: usize = 255;
    let is_file = |file: &&str| format!("{text}/").starts_with(&format!("{file}/"));
    let rule = if text.len() > PATH_BYTES_MAX {
        format!("{} bytes are more than {PATH_BYTES_MAX}", text.len())
    } else if let Some(file) = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"]
        .into_iter()
        .find(is_file)
    {
        format!("`{file}` is a file; a volume needs a directory, such as /data")
    } else {
        return Ok(text.to_owned());
    };
    Err(invalid(field, rule))
}

pub fn labels(field: &str, labels: &BTreeMap<String, String>) -> Result<Labels, Status> {
    label::check(labels).map_err(|rule| invalid(field, rule))?;
    Ok(labels.clone())
}

pub fn sha256(field: &str, text: &str) -> Result<[u8; 32], Status> {
    let digits = nube_types::digest::parse(text).map_err(|rule| invalid(field, rule))?;
    let mut bytes = [0; 32];
    hex::decode_to_slice(digits, &mut bytes).expect("64 hexadecimal digits");
    Ok(bytes)
}

/// The names of instance types are in lower case.
pub fn instance_type(text: &str) -> String {
    text.to_ascii_lowercase()
}

/// The name of the type that a name or an alias stands for.
pub fn type_or_alias(state: &nube_state::State, text: &str) -> String {
    nube_state::compute::instance_type::unalias(state, instance_type(text))
}

/// Returns `None` for an empty text. Keeps an oversized one out of the log; `apply` checks more.
pub fn description(field: &str, text: &str) -> Result<Option<String>, Status> {
    if text.chars().nth(DESCRIPTION_CHARS_MAX).is_some() {
        return Err(invalid(
            field,
            format!("at most {DESCRIPTION_CHARS_MAX} characters"),
        ));
    }
    Ok((!text.is_empty()).then(|| text.to_owned()))
}

pub fn page_size(size: u32) -> Result<usize, Status> {
    match size {
        0 => Ok(PAGE_SIZE_DEFAULT as usize),
        1..=PAGE_SIZE_MAX => Ok(size as usize),
        _ => Err(invalid(
            "page_size",
            format!("1 to {PAGE_SIZE_MAX}, or 0 for the default"),
        )),
    }
}

/// Parses a CIDR range.
pub fn prefix<P: FromStr<Err = InvalidPrefix>>(field: &str, text: &str) -> Result<P, Status> {
    text.parse()
        .map_err(|error: InvalidPrefix| invalid(field, error.to_string()))
}

pub fn ipv4(field: &str, text: &str) -> Result<Ipv4Addr, Status> {
    text.parse().map_err(|_| {
        let quoted: String = text.chars().take(60).collect();
        let rule = format!(
            "`{}` is not an IPv4 address as 10.0.0.5",
            quoted.escape_debug()
        );
        invalid(field, rule)
    })
}

/// A port number, 1 to 65535.
pub fn port(field: &str, number: u32) -> Result<u16, Status> {
    u16::try_from(number)
        .ok()
        .filter(|port| *port > 0)
        .ok_or_else(|| invalid(field, format!("{number} is not a port, 1 to 65535")))
}

/// Parses a day, or returns `None` for an empty text.
pub fn day(field: &str, text: &str) -> Result<Option<UtcDay>, Status> {
    let day = (!text.is_empty()).then(|| text.parse::<UtcDay>());
    day.transpose()
        .map_err(|error| invalid(field, error.to_string()))
}

pub fn month(field: &str, text: &str) -> Result<UtcMonth, Status> {
    text.trim().parse().map_err(|rule| invalid(field, rule))
}

/// A price or cap in nano-units.
pub fn price(field: &str, resource: &str, nanos: i64) -> Result<u64, Status> {
    u64::try_from(nanos).map_err(|_| {
        let resource = resource.chars().take(70).collect::<String>();
        let amount = Nanos(nanos).text(2);
        invalid(
            field,
            format!("{amount} for `{}` is negative", resource.escape_debug()),
        )
    })
}

pub fn devices(hardware: nube_proto::v1::Hardware) -> Result<nube_types::hardware::Choice, Status> {
    let choice = hardware.choice();
    choice.map_err(|(field, rule)| super::status::invalid(field, rule))
}

/// One short line for people to read, trimmed and possibly empty.
pub fn line(field: &'static str, text: &str) -> Result<String, Status> {
    nube_billing::party::check_text(field, text.trim())
        .map_err(|(field, rule)| invalid(field, rule))?;
    Ok(text.trim().to_owned())
}

pub fn email(field: &str, text: &str) -> Result<String, Status> {
    nube_types::email::parse(text).map_err(|rule| invalid(field, rule))
}

pub fn sleep_policy(
    policy: Option<&nube_proto::v1::SleepPolicy>,
) -> Result<Option<nube_types::sleep::Policy>, Status> {
    let checked = policy.map(nube_proto::v1::SleepPolicy::check).transpose();
    checked.map_err(|(field, rule)| super::status::invalid(&format!("sleep_policy.{field}"), rule))
}

pub fn behavior(message: nube_proto::v1::InstanceBehavior) -> Result<Behavior, Status> {
    let max = nube_types::limits::METADATA_HOPS_MAX;
    let hops = message.metadata_hop_limit.map(|hops| {
        let valid = u8::try_from(hops)
            .ok()
            .filter(|hops| (1..=max).contains(hops));
        valid.ok_or_else(|| {
            invalid(
                "behavior.metadata_hop_limit",
                format!("{hops} is not 1 to {max}"),
            )
        })
    });
    Ok(Behavior {
        metadata_without_token: message.metadata_without_token,
        metadata_hop_limit: hops.transpose()?,
        delete_on_shutdown: message.delete_on_shutdown,
    })
}

/// Returns `None` for an unspecified policy.
pub fn host_failure(number: i32) -> Result<Option<nube_state::HostFailurePolicy>, Status> {
    use nube_proto::v1::HostFailurePolicy as Given;
    use nube_state::HostFailurePolicy as Stored;
    match Given::try_from(number) {
        Ok(Given::Unspecified) => Ok(None),
        Ok(Given::Keep) => Ok(Some(Stored::Keep)),
        Ok(Given::Replace) => Ok(Some(Stored::Replace)),
        Ok(Given::Restore) => Ok(Some(Stored::Restore)),
        Err(_) => Err(invalid("on_host_failure", "keep, replace or restore")),
    }
}
