//! Renders a network map as SVG: the internet on top, and below it one column per network with its
//! subnets, ports and load balancers. Colors are presentation attributes, which a strict content
//! security policy allows and a style sheet overrides through the classes.

use nube_proto::v1::{MappedNetwork, NetworkMap};
use svg::Document;
use svg::node::element::{Line, Rectangle, Text};

use crate::resource::network::network::subnet_line;
use crate::text::escape;

const COLUMN: usize = 420;
const MARGIN: usize = 20;
const LINE: usize = 20;
const TOP: usize = 110;
const INTERNET_HEIGHT: usize = 36;

/// Untrusted strings appear only in text nodes, which are escaped, and never in attributes.
pub fn svg(map: &NetworkMap) -> String {
    let columns = map.networks.len().max(1);
    let rows = map
        .networks
        .iter()
        .map(|network| lines(network).len())
        .max();
    let width = MARGIN + columns * (COLUMN + MARGIN);
    let height = TOP + (rows.unwrap_or(0) + 2) * LINE + MARGIN;
    let background = Rectangle::new()
        .set("class", "background")
        .set("width", width)
        .set("height", height)
        .set("fill", "none");
    let mut picture = Document::new()
        .set("viewBox", (0, 0, width, height))
        .set("width", width)
        .set("height", height)
        .set("font-family", "sans-serif")
        .set("font-size", 13)
        .add(background)
        .add(area(
            MARGIN,
            MARGIN,
            width - 2 * MARGIN,
            INTERNET_HEIGHT,
            "#dbeafe",
        ))
        .add(label(2 * MARGIN, MARGIN + 23, "internet"));
    for (at, network) in map.networks.iter().enumerate() {
        picture = draw(picture, network, MARGIN + at * (COLUMN + MARGIN));
    }
    format!("{picture}\n")
}

fn area(x: usize, y: usize, width: usize, height: usize, fill: &str) -> Rectangle {
    Rectangle::new()
        .set("class", "box")
        .set("x", x)
        .set("y", y)
        .set("width", width)
        .set("height", height)
        .set("rx", 6)
        .set("fill", fill)
        .set("stroke", "#475569")
}

fn label(x: usize, y: usize, text: &str) -> Text {
    Text::new(escape(text))
        .set("class", "text")
        .set("x", x)
        .set("y", y)
}

/// The indentation level and text of each line.
fn lines(mapped: &MappedNetwork) -> Vec<(usize, String)> {
    let network = mapped.network.clone().unwrap_or_default();
    let mut lines = Vec::new();
    for subnet in &network.subnets {
        lines.push((0, subnet_line(&network, subnet)));
        for port in mapped.ports.iter().filter(|p| p.subnet_id == subnet.id) {
            let mut text = format!("{} {} {}", port.instance_name, port.private_ip, port.state);
            for (word, value) in [("on", &port.host), ("as", &port.elastic_address)] {
                if !value.is_empty() {
                    text.push_str(&format!(" {word} {value}"));
                }
            }
            lines.push((1, text));
        }
    }
    for balancer in &mapped.load_balancers {
        lines.push((0, format!("load balancer {}", balancer.name)));
        lines.extend(
            balancer
                .listeners
                .iter()
                .map(|listener| (1, listener.clone())),
        );
        for target in &balancer.targets {
            let mut ports = mapped.ports.iter();
            let target_port = ports.find(|port| port.instance_id == *target);
            let name = target_port.map_or(target, |port| &port.instance_name);
            lines.push((1, format!("to {name}")));
        }
    }
    lines
}

/// Adds one network's column at `x`, with a line to the internet if it has a gateway.
fn draw(mut picture: Document, mapped: &MappedNetwork, x: usize) -> Document {
    let network = mapped.network.clone().unwrap_or_default();
    let lines = lines(mapped);
    // The two extra lines are the title and the space at the bottom.
    let height = (lines.len() + 2) * LINE;
    if network.internet_gateway {
        let middle = x + COLUMN / 2;
        let gateway_line = Line::new()
            .set("class", "edge")
            .set("x1", middle)
            .set("x2", middle)
            .set("y1", MARGIN + INTERNET_HEIGHT)
            .set("y2", TOP)
            .set("stroke", "#475569");
        picture = picture
            .add(gateway_line)
            .add(label(middle + 6, TOP - 20, "internet gateway").set("class", "muted"));
    }
    picture = picture
        .add(area(x, TOP, COLUMN, height, "#f8fafc"))
        .add(label(
            x + 10,
            TOP + LINE,
            &format!("network {}", network.name),
        ));
    for (at, (depth, text)) in lines.iter().enumerate() {
        let y = TOP + (at + 2) * LINE;
        picture = picture.add(label(x + 20 + depth * 20, y, text));
    }
    picture
}
