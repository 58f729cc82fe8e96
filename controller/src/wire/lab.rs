//! Reads the description of a lab from Nube's own file or from a Kathará folder. It needs no state, so
//! images and types are still names.

mod files;
mod kathara;
mod own;
pub mod script;
#[cfg(test)]
mod test;

use std::collections::BTreeMap;
use std::fmt;

use nube_proto::v1::LabFile;
use nube_state::compute::lab::{self, Link};
use nube_state::network::segment::wiring::Naming;
use nube_types::limits::{
    INTERFACES_PER_INSTANCE_MAX, INTERFACES_PER_SEGMENT_MAX, LAB_SOURCE_BYTES_MAX,
    SERVERS_PER_LAB_MAX,
};
use nube_types::{Mib, Name, text};

/// A server's or a segment's name follows the lab's in a name of at most 63 bytes.
const PART_NAME_BYTES_MAX: usize = 32;

#[derive(Debug, Default)]
pub struct Description {
    pub name: Option<(String, Place)>,
    pub idle_sleep_s: Option<u32>,
    pub machines: Vec<Machine>,
    pub warnings: Vec<String>,
}

#[derive(Debug)]
pub struct Machine {
    pub name: Name,
    /// The place in the lab's files that first names the machine.
    pub place: Place,
    pub image: (ImageChoice, Place),
    pub size: (Size, Place),
    pub links: Vec<(Link, Place)>,
    pub is_confined: bool,
    pub naming: Naming,
    /// The keys are absolute paths in the machine.
    pub files: BTreeMap<String, File>,
    /// The start script with its `#!` line. It is empty if the machine has none.
    pub start: String,
}

impl Machine {
    /// Returns the size of its parts that have no limit of their own.
    fn bytes(&self) -> usize {
        let (ImageChoice::Named(image) | ImageChoice::OfKathara(image)) = &self.image.0;
        let type_bytes = match &self.size.0 {
            Size::Type(name) => name.len(),
            Size::AtLeast { .. } => 0,
        };
        let files = self.files.iter();
        let file_bytes: usize = files
            .map(|(path, file)| path.len() + file.content.len())
            .sum();
        image.len() + type_bytes + file_bytes + self.start.len()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ImageChoice {
    /// As in a launch, where an empty name means the default.
    Named(String),
    OfKathara(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Size {
    /// As in a launch, where an empty name means the default.
    Type(String),
    AtLeast {
        vcpus: u32,
        memory: Mib,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub content: Vec<u8>,
    pub is_executable: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    file: String,
    line: Option<usize>,
}

impl Place {
    fn of(file: &str) -> Self {
        Self {
            file: quoted(file),
            line: None,
        }
    }

    fn at(file: &str, line: usize) -> Self {
        Self {
            line: Some(line),
            ..Self::of(file)
        }
    }

    /// Returns the message for a problem at this place.
    pub fn has(&self, problem: impl fmt::Display) -> String {
        match self.line {
            Some(line) => format!("{}, line {line}: {problem}", self.file),
            None => format!("{}: {problem}", self.file),
        }
    }
}

/// Reads a lab in either format. An error names the file and, where there is one, the line.
pub fn parse(files: &[LabFile]) -> Result<Description, String> {
    let folder = files::folder(files)?;
    let mut description = match folder.first_key_value() {
        _ if folder.contains_key(kathara::CONF) => kathara::parse(&folder)?,
        Some((path, file)) if folder.len() == 1 => own::parse(path, &decode(path, file)?)?,
        _ => {
            return Err(format!(
                "give one lab file, or a Kathará folder with a `{}`",
                kathara::CONF
            ));
        }
    };
    check(&description.machines)?;
    description
        .warnings
        .extend(description.machines.iter().find_map(routed_range_warning));
    description
        .machines
        .sort_by(|left, right| left.name.cmp(&right.name));
    Ok(description)
}

/// Checks the rules that both formats share.
fn check(machines: &[Machine]) -> Result<(), String> {
    let mut labels = BTreeMap::new();
    let mut interfaces_on: BTreeMap<&Name, usize> = BTreeMap::new();
    for machine in machines {
        if let Some(other) = labels.insert(lab::host_label(&machine.name), &machine.name) {
            let problem = format!(
                "`{}` and `{other}` would get the same host name; rename one",
                machine.name
            );
            return Err(machine.place.has(problem));
        }
        for (link, place) in &machine.links {
            let count = interfaces_on.entry(&link.segment).or_default();
            *count += 1;
            if *count > INTERFACES_PER_SEGMENT_MAX {
                return Err(place.has(format!(
                    "segment `{}` has more than {INTERFACES_PER_SEGMENT_MAX} interfaces; split it",
                    link.segment
                )));
            }
        }
    }
    Ok(())
}

/// Warns of a machine whose files name an address in the range of the labs' routed addresses.
fn routed_range_warning(machine: &Machine) -> Option<String> {
    let mut texts = machine
        .files
        .values()
        .map(|file| &file.content[..])
        .chain([machine.start.as_bytes()]);
    let is_in_range = |word: &[u8]| {
        str::from_utf8(word).is_ok_and(|word| {
            word.parse()
                .is_ok_and(|address| lab::NETWORK_RANGE.has(address))
        })
    };
    let uses_range = texts.any(|text| {
        text.split(|byte| !byte.is_ascii_digit() && *byte != b'.')
            .any(is_in_range)
    });
    uses_range.then(|| format!("`{}` names an address in {}, where the servers have their routed addresses; use another range on segments", machine.name, lab::NETWORK_RANGE))
}

/// Refuses one more machine than a lab may have.
fn check_count(count: usize, place: &Place) -> Result<(), String> {
    match count < SERVERS_PER_LAB_MAX {
        true => Ok(()),
        false => Err(place.has(format!(
            "a lab has at most {SERVERS_PER_LAB_MAX} machines; split it into several labs"
        ))),
    }
}

/// Refuses one more interface than a machine may have. The parsers call it as they read, because each
/// interface copies its place and a device's sysctls.
fn check_interface_count(count: usize, machine: &str) -> Result<(), String> {
    match count < INTERFACES_PER_INSTANCE_MAX {
        true => Ok(()),
        false => Err(format!(
            "{} has more than {INTERFACES_PER_INSTANCE_MAX} interfaces; remove some",
            quoted(machine)
        )),
    }
}

/// Adds a machine, unless the machines would then be larger than a lab's source may be. Each has its
/// own copy of what they share.
fn add_machine(machines: &mut Vec<Machine>, machine: Machine) -> Result<(), String> {
    let bytes: usize = machines.iter().chain([&machine]).map(Machine::bytes).sum();
    if bytes > LAB_SOURCE_BYTES_MAX {
        return Err(machine.place.has(format!(
            "the machines take more than {} MiB with their copies of what they share; put large files into an image",
            LAB_SOURCE_BYTES_MAX >> 20
        )));
    }
    machines.push(machine);
    Ok(())
}

fn decode(path: &str, file: &File) -> Result<String, String> {
    let decoded = text::decode(&file.content)
        .ok()
        .filter(|text| !text.contains('\0'));
    decoded.ok_or_else(|| Place::of(path).has("it is not text; save it as UTF-8"))
}

/// Returns the beginning of a user's text in backticks, fit for a message.
fn quoted(text: &str) -> String {
    const CHARS_MAX: usize = 80;
    format!(
        "`{}`",
        text::escape(&String::from_iter(text.chars().take(CHARS_MAX)))
    )
}

/// Checks the name of a server or a segment.
fn part_name(kind: &str, text: &str) -> Result<Name, String> {
    let name = Name::general(text)
        .ok()
        .filter(|_| text.len() <= PART_NAME_BYTES_MAX);
    name.ok_or_else(|| {
        format!("{} is no name for a {kind}; use up to {PART_NAME_BYTES_MAX} letters, digits, `_`, `.` and `-`, and begin with a letter or a digit", quoted(text))
    })
}

/// Parses `SEGMENT` or `SEGMENT/MAC`.
fn link(text: &str) -> Result<Link, String> {
    let (segment, mac) = text
        .split_once('/')
        .map_or((text, None), |(segment, mac)| (segment, Some(mac)));
    Ok(Link {
        segment: part_name("segment", segment.trim())?,
        fixed_mac: mac
            .map(|mac| parse_mac(mac.trim()))
            .transpose()?
            .map(Into::into),
    })
}

fn parse_mac(text: &str) -> Result<[u8; 6], String> {
    let mut mac = [0; 6];
    let octets = Vec::from_iter(text.split([':', '-']));
    let has_pairs = octets.iter().all(|octet| octet.len() == 2);
    if !has_pairs || hex::decode_to_slice(octets.concat(), &mut mac).is_err() {
        return Err(format!(
            "{} is no MAC address; write one as 02:00:00:00:00:01",
            quoted(text)
        ));
    }
    if mac[0] & 1 == 1 || mac == [0; 6] {
        return Err(format!(
            "{} is a multicast address or zero, which no interface can have; begin it with 02",
            quoted(text)
        ));
    }
    Ok(mac)
}
