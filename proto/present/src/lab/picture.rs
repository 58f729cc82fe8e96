//! Draws a lab as SVG: a box for each server, a smaller one for each segment, and a line for each
//! cable. A style sheet gives the classes their colors.

use std::collections::BTreeMap;

use nube_proto::v1::{Instance, Interface, Lab, LabServer};
use svg::Document;
use svg::node::element::{Anchor, Group, Line, Rectangle, Text, Title};

use super::layout::{self, Point};
use crate::text::escape;

/// The length of a cable, in pixels.
const UNIT: f64 = 130.0;
const MARGIN: Point = (80.0, 40.0);
const CHARACTER_WIDTH: f64 = 7.5;
const SERVER_SIZE_MIN: Point = (88.0, 44.0);
const SEGMENT_SIZE_MIN: Point = (28.0, 22.0);
/// An interface's name stands at this share of the way from its server to its segment.
const LABEL_AT: f64 = 0.55;

/// Where a click leads.
pub struct Links<'a> {
    pub server: &'a dyn Fn(&Instance) -> String,
    pub cable: &'a dyn Fn(&Instance, &Interface) -> String,
}

/// Draws the servers that have an instance.
pub fn svg(lab: &Lab, links: &Links<'_>) -> String {
    let servers = Vec::from_iter(
        lab.servers
            .iter()
            .filter_map(|server| Some((server, server.instance.as_ref()?))),
    );
    let mut segments = BTreeMap::new();
    let mut cables = Vec::new();
    for (node, (_, instance)) in servers.iter().enumerate() {
        for interface in &instance.interfaces {
            let next_node = servers.len() + segments.len();
            let segment = *segments
                .entry(super::segment_name(lab, interface))
                .or_insert(next_node);
            cables.push(((node, segment), *instance, interface));
        }
    }
    let edges = Vec::from_iter(cables.iter().map(|(edge, ..)| *edge));
    let places = layout::places(servers.len() + segments.len(), &edges).into_iter();
    let places = Vec::from_iter(
        places.map(|(x, y)| ((x * UNIT + MARGIN.0).round(), (y * UNIT + MARGIN.1).round())),
    );

    let width = places.iter().map(|(x, _)| *x).fold(0.0, f64::max) + MARGIN.0;
    let height = places.iter().map(|(_, y)| *y).fold(0.0, f64::max) + MARGIN.1;
    let mut picture = Document::new()
        .set("class", "lab")
        .set("viewBox", (0.0, 0.0, width, height))
        .set("width", width)
        .set("height", height)
        .set("font-size", 13)
        .set("text-anchor", "middle")
        .set("dominant-baseline", "central");
    for (index, (edge, instance, interface)) in cables.iter().enumerate() {
        // Two cables between one server and one segment run side by side.
        let shift = 16.0
            * edges[..index]
                .iter()
                .filter(|earlier| *earlier == edge)
                .count() as f64;
        let shifted = |(x, y): Point| (x + shift / 2.0, y + shift);
        let link = Anchor::new().set("href", (links.cable)(instance, interface));
        picture = picture.add(cable(
            link,
            shifted(places[edge.0]),
            shifted(places[edge.1]),
            instance,
            interface,
        ));
    }
    for (name, node) in segments {
        let shape = text_box(places[node], name, SEGMENT_SIZE_MIN)
            .set("class", "segment")
            .set("rx", 11);
        picture = picture.add(
            Group::new()
                .add(shape)
                .add(label(places[node], name, "muted")),
        );
    }
    for (place, (server, instance)) in places.iter().zip(servers) {
        picture = picture.add(machine(
            Anchor::new().set("href", (links.server)(instance)),
            *place,
            server,
        ));
    }
    format!("{picture}\n")
}

fn cable(
    link: Anchor,
    from: Point,
    to: Point,
    instance: &Instance,
    interface: &Interface,
) -> Anchor {
    let (class, remark) = match interface.unplugged {
        true => ("cable unplugged", ", unplugged"),
        false => ("cable", ""),
    };
    let line = Line::new()
        .set("x1", from.0)
        .set("y1", from.1)
        .set("x2", to.0)
        .set("y2", to.1);
    let between = |from: f64, to: f64| (from + (to - from) * LABEL_AT).round();
    link.set("class", class)
        .add(Title::new(escape(&format!(
            "{} of {}{remark}",
            interface.name, instance.name
        ))))
        .add(line)
        .add(label(
            (between(from.0, to.0), between(from.1, to.1)),
            &interface.name,
            "interface",
        ))
}

fn machine(link: Anchor, (x, y): Point, server: &LabServer) -> Anchor {
    let state = super::state(server);
    let tone = state
        .tone
        .map(|tone| format!("{tone:?}").to_lowercase())
        .unwrap_or_default();
    link.set("class", format!("machine is-{tone}"))
        .add(Title::new(escape(&format!(
            "Terminal of {}, {}",
            server.name, state.text
        ))))
        .add(
            text_box((x, y), &server.name, SERVER_SIZE_MIN)
                .set("class", "box")
                .set("rx", 6),
        )
        .add(label((x, y - 8.0), &server.name, "text").set("font-weight", "bold"))
        .add(label((x, y + 10.0), &state.text, "state"))
}

/// Returns a rectangle around a point, with room for the text.
fn text_box((x, y): Point, text: &str, (width_min, height): Point) -> Rectangle {
    let width = (CHARACTER_WIDTH * (text.len() + 2) as f64).max(width_min);
    Rectangle::new()
        .set("x", x - width / 2.0)
        .set("y", y - height / 2.0)
        .set("width", width)
        .set("height", height)
}

fn label((x, y): Point, text: &str, class: &str) -> Text {
    Text::new(escape(text))
        .set("class", class)
        .set("x", x)
        .set("y", y)
}
