//! The lines of a `lab.conf`: `DEVICE[OPTION]=VALUE`, where a number as the option is an interface.

use std::collections::BTreeMap;

use nube_state::compute::lab::Link;
use nube_types::{Mib, Name, text};

use super::{CONF, SHARED};
use crate::wire::lab::{Place, check_count, check_interface_count, link, part_name, quoted};

const DEFAULT_IMAGE: &str = "kathara/base";
const OPTIONS: &str = "image, mem, cpus, bridged, ipv6, sysctl, exec and env";

#[derive(Debug)]
pub(super) struct Device {
    pub name: Name,
    pub place: Place,
    pub image: (String, Place),
    pub interfaces: BTreeMap<usize, (Link, Place)>,
    pub vcpus: u32,
    pub memory: Mib,
    /// The last line with `mem` or `cpus`.
    pub size_place: Option<Place>,
    pub is_bridged: bool,
    pub has_ipv6: bool,
    pub sysctls: Vec<String>,
    pub variables: Vec<String>,
    pub commands: Vec<String>,
}

pub(super) fn parse(text: &str) -> Result<Vec<Device>, String> {
    let mut devices: Vec<Device> = Vec::new();
    for (number, line) in text::content_lines(text) {
        // These lines describe the lab for its readers.
        if line.starts_with("LAB_") {
            continue;
        }
        let place = Place::at(CONF, number);
        let (name, option, value) = split(line).ok_or_else(|| {
            place.has(format!(
                "{} is not DEVICE[OPTION]=VALUE, as in pc1[0]=\"A\"",
                quoted(line)
            ))
        })?;
        let known = devices
            .iter()
            .position(|device| device.name.as_str() == name);
        let position = known.unwrap_or(devices.len());
        if known.is_none() {
            check_count(devices.len(), &place)?;
            devices.push(Device::new(name, &place).map_err(|problem| place.has(problem))?);
        }
        devices[position]
            .set(option, value, &place)
            .map_err(|problem| place.has(problem))?;
    }
    if devices.is_empty() {
        return Err(Place::of(CONF).has("it has no device; add a line such as pc1[0]=\"A\""));
    }
    devices.iter().try_for_each(Device::check_interfaces)?;
    Ok(devices)
}

/// Returns the device, the option and the value without its quotes and comment.
fn split(line: &str) -> Option<(&str, &str, &str)> {
    let (name, rest) = line.split_once('[')?;
    let (option, rest) = rest.split_once(']')?;
    let rest = rest.trim_start().strip_prefix('=')?.trim_start();
    let value = match rest.chars().next()? {
        quote @ ('"' | '\'') => {
            let (value, after) = rest[1..].split_once(quote)?;
            let after = after.trim_start();
            (after.is_empty() || after.starts_with('#')).then_some(value)?
        }
        _ => rest.split(" #").next()?.split("\t#").next()?,
    };
    Some((name.trim(), option.trim(), value.trim())).filter(|(.., value)| !value.is_empty())
}

impl Device {
    fn new(name: &str, place: &Place) -> Result<Self, String> {
        if name == SHARED {
            return Err(format!(
                "`{SHARED}` is the name of the files for all devices; rename the device"
            ));
        }
        Ok(Self {
            name: part_name("device", name)?,
            place: place.clone(),
            image: (DEFAULT_IMAGE.to_owned(), place.clone()),
            interfaces: BTreeMap::new(),
            vcpus: 0,
            memory: Mib(0),
            size_place: None,
            is_bridged: false,
            has_ipv6: false,
            sysctls: Vec::new(),
            variables: Vec::new(),
            commands: Vec::new(),
        })
    }

    fn set(&mut self, option: &str, value: &str, place: &Place) -> Result<(), String> {
        if let Ok(number) = option.parse() {
            check_interface_count(self.interfaces.len(), self.name.as_str())?;
            return match self
                .interfaces
                .insert(number, (link(value)?, place.clone()))
            {
                None => Ok(()),
                Some(_) => Err(format!(
                    "`{}` has interface {number} already; give this one another number",
                    self.name
                )),
            };
        }
        let invalid = |example: &str| {
            format!(
                "{option}: {} is not valid; write it as {example}",
                quoted(value)
            )
        };
        let boolean = || truth(value).ok_or_else(|| invalid("true or false"));
        match option {
            "image" => self.image = (value.to_owned(), place.clone()),
            "mem" => {
                self.memory = Mib::parse(value, Mib(1)).map_err(|_| invalid("256m or 1g"))?;
                self.size_place = Some(place.clone());
            }
            "cpus" => {
                let cpus = value
                    .parse::<f32>()
                    .ok()
                    .filter(|cpus| (0.0..=1024.0).contains(cpus));
                self.vcpus = cpus.ok_or_else(|| invalid("1 or 0.5"))?.ceil() as u32;
                self.size_place = Some(place.clone());
            }
            "bridged" => self.is_bridged = boolean()?,
            "ipv6" => self.has_ipv6 = boolean()?,
            "sysctl" if value.starts_with("net.") && value.contains('=') => {
                self.sysctls.push(value.to_owned())
            }
            "sysctl" => return Err(invalid("net.ipv4.ip_forward=0")),
            "env" if is_assignment(value) => self.variables.push(value.to_owned()),
            "env" => return Err(invalid("NAME=VALUE")),
            "exec" => self.commands.push(value.to_owned()),
            // The console opens as many terminals as a user asks for.
            "num_terms" => {}
            "privileged" if !boolean()? => {}
            "shell" if value.ends_with("bash") => {}
            _ => return Err(why_refused(option)),
        }
        Ok(())
    }

    fn check_interfaces(&self) -> Result<(), String> {
        let mut numbered = self.interfaces.iter().enumerate();
        match numbered.find(|(expected, (number, _))| expected != *number) {
            None => Ok(()),
            Some((missing, (number, (_, place)))) => Err(place.has(format!(
                "`{}` has interface {number}, but not {missing}; number them from 0 without a gap",
                self.name
            ))),
        }
    }
}

fn why_refused(option: &str) -> String {
    let advice = match option {
        "port" => "remove it, and use `bridged` with `cloudctl expose` or `cloudctl publish`",
        "privileged" => {
            "a container never gets the host's privileges; remove it, or use a VM in a lab file"
        }
        "volume" => {
            "a container sees no folder of its host; put the files into the device's folder"
        }
        "ulimit" | "entrypoint" | "args" | "shell" => {
            "remove it, or make an image that has this setting"
        }
        _ => {
            return format!(
                "the option {} is unknown; Nube takes interface numbers, {OPTIONS}",
                quoted(option)
            );
        }
    };
    format!("Nube cannot honor the option `{option}`: {advice}")
}

fn truth(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

fn is_assignment(text: &str) -> bool {
    text.split_once('=').is_some_and(|(name, _)| {
        name.starts_with(|first: char| !first.is_ascii_digit())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    })
}
