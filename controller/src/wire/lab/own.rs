//! Nube's own format: one TOML file that also holds the servers' files and start scripts.

use std::collections::BTreeMap;

use nube_state::network::segment::wiring::Naming;
use serde::Deserialize;
use toml::Spanned;

use super::{Description, File, ImageChoice, Machine, Place, Size, files, quoted};

/// The parser's message may quote a key of any length.
const MESSAGE_CHARS_MAX: usize = 300;

type Text = Spanned<String>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Lab {
    name: Option<Text>,
    image: Option<Text>,
    #[serde(rename = "type")]
    instance_type: Option<Text>,
    internet: Option<bool>,
    sleep_after: Option<Text>,
    #[serde(default)]
    servers: BTreeMap<Text, Server>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table such as [servers.NAME]")]
struct Server {
    image: Option<Text>,
    #[serde(rename = "type")]
    instance_type: Option<Text>,
    internet: Option<bool>,
    #[serde(default)]
    interfaces: Vec<Text>,
    #[serde(default)]
    start: String,
    #[serde(default)]
    files: BTreeMap<Text, String>,
}

struct Source<'a> {
    path: &'a str,
    /// The offset of each line break.
    breaks: Vec<usize>,
}

impl Source<'_> {
    fn place_at(&self, offset: usize) -> Place {
        Place::at(
            self.path,
            self.breaks.partition_point(|at| *at < offset) + 1,
        )
    }

    fn place(&self, text: &Text) -> Place {
        self.place_at(text.span().start)
    }
}

pub(super) fn parse(path: &str, text: &str) -> Result<Description, String> {
    let source = Source {
        path,
        breaks: text.match_indices('\n').map(|(at, _)| at).collect(),
    };
    let lab: Lab = toml::from_str(text).map_err(|error| {
        let message = nube_types::text::escape(&String::from_iter(
            error.message().chars().take(MESSAGE_CHARS_MAX),
        ));
        match error.span() {
            Some(span) => source
                .place_at(span.start)
                .has(message + &about_line(text, span.start)),
            None => Place::of(path).has(message),
        }
    })?;
    if lab.servers.is_empty() {
        return Err(Place::of(path).has("it has no server; add a table such as [servers.pc1]"));
    }

    let mut servers = Vec::from_iter(&lab.servers);
    servers.sort_by_key(|(name, _)| name.span().start);
    let mut machines = Vec::new();
    for (name, server) in servers {
        super::check_count(machines.len(), &source.place(name))?;
        super::add_machine(&mut machines, machine(&source, &lab, name, server)?)?;
    }
    let idle_sleep_s = lab
        .sleep_after
        .as_ref()
        .map(|time| seconds(time.as_ref()).map_err(|problem| source.place(time).has(problem)));
    Ok(Description {
        name: lab
            .name
            .as_ref()
            .map(|name| (name.as_ref().clone(), source.place(name))),
        idle_sleep_s: idle_sleep_s.transpose()?,
        machines,
        warnings: Vec::new(),
    })
}

/// Quotes the line with this offset. Text from a web page or a word processor has characters that only
/// look like a space or a quote, so it also names the first that is not ASCII.
fn about_line(text: &str, offset: usize) -> String {
    let breaks_before = text
        .bytes()
        .take(offset)
        .filter(|byte| *byte == b'\n')
        .count();
    let line = text.lines().nth(breaks_before).unwrap_or_default();
    let unusual = line
        .chars()
        .find(|letter| !letter.is_ascii() && !letter.is_alphabetic());
    let remark =
        unusual.map(|letter| format!(", which has the character U+{:04X}", u32::from(letter)));
    format!(", in {}{}", quoted(line.trim()), remark.unwrap_or_default())
}

fn seconds(text: &str) -> Result<u32, String> {
    let duration = text.trim().parse::<jiff::SignedDuration>().ok();
    let seconds = duration.and_then(|duration| u32::try_from(duration.as_secs()).ok());
    let seconds = seconds.ok_or_else(|| {
        format!(
            "sleep_after: {} is no time; write one as \"30m\" or \"2h\"",
            quoted(text)
        )
    })?;
    let policy = nube_proto::v1::SleepPolicy {
        after_seconds: Some(seconds),
        ..Default::default()
    };
    policy
        .check()
        .map_err(|(_, rule)| format!("sleep_after: {rule}"))?;
    Ok(seconds)
}

fn machine(
    source: &Source<'_>,
    lab: &Lab,
    name: &Text,
    server: &Server,
) -> Result<Machine, String> {
    let place = source.place(name);
    let setting = |own: &Option<Text>, of_lab: &Option<Text>| match own.as_ref().or(of_lab.as_ref())
    {
        Some(text) => (text.as_ref().trim().to_owned(), source.place(text)),
        None => (String::new(), place.clone()),
    };
    let (image, image_place) = setting(&server.image, &lab.image);
    let (instance_type, type_place) = setting(&server.instance_type, &lab.instance_type);

    let mut links = Vec::new();
    for interface in &server.interfaces {
        let place = source.place(interface);
        super::check_interface_count(links.len(), name.get_ref())
            .map_err(|problem| place.has(problem))?;
        links.push((
            super::link(interface.as_ref()).map_err(|problem| place.has(problem))?,
            place,
        ));
    }
    let mut files = BTreeMap::new();
    for (path, content) in &server.files {
        let checked =
            absolute_path(path.as_ref()).map_err(|problem| source.place(path).has(problem))?;
        files.insert(
            checked,
            File {
                content: content.clone().into_bytes(),
                is_executable: content.starts_with("#!"),
            },
        );
    }

    let start = match server.start.trim_start() {
        "" => String::new(),
        program if program.starts_with("#!") => program.to_owned(),
        commands => format!("#!/bin/sh -e\n{commands}\n"),
    };
    Ok(Machine {
        name: super::part_name("server", name.as_ref()).map_err(|problem| place.has(problem))?,
        image: (ImageChoice::Named(image), image_place),
        size: (Size::Type(instance_type), type_place),
        links,
        is_confined: !server.internet.or(lab.internet).unwrap_or(true),
        naming: Naming::RoutedFirst,
        files,
        start,
        place,
    })
}

fn absolute_path(path: &str) -> Result<String, String> {
    let below_root = path.strip_prefix('/').filter(|_| !path.ends_with('/'));
    let checked = below_root.and_then(|path| files::relative_path(path).ok());
    checked.map(|path| format!("/{path}")).ok_or_else(|| {
        format!(
            "{} is no path of a file in the server; begin it with `/`, and write it without `..`",
            quoted(path)
        )
    })
}
