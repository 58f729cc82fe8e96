//! Facts from `/metrics` of every process: names, types and label names.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};

use super::Facts;
use crate::cluster::{Cluster, PATIENCE};

pub fn facts(cluster: &Cluster) -> Result<Facts> {
    let controllers = cluster.controllers().into_iter();
    let members = controllers.map(|name| (name, "controller"));
    let mut facts = Facts::new();
    for (member, program) in members.chain([("node-1".to_owned(), "agent")]) {
        let path = cluster.dir().join(&member).join(format!("{program}.toml"));
        let config: toml::Table = fs::read_to_string(path)?.parse()?;
        let address = config.get("metrics_listen").and_then(toml::Value::as_str);
        let mut stream = TcpStream::connect(address.context("no metrics_listen")?)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
        let mut response = String::new();
        stream.read_to_string(&mut response)?;
        let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        ensure!(body.contains("# TYPE"), "{member} answered: {response}");
        facts.extend(parse(program, body));
    }
    Ok(facts)
}

fn parse(program: &str, text: &str) -> Facts {
    let mut facts = Facts::new();
    for line in text.lines() {
        if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
            facts.insert(format!("metric {program} {name_and_type}"));
        } else if !line.starts_with('#')
            && let Some((name, labels)) = line.split_once('{')
        {
            for label in labels.split('"').step_by(2) {
                if let Some(label) = label.trim_start_matches(',').strip_suffix('=') {
                    facts.insert(format!("metric {program} {name} label {label}"));
                }
            }
        }
    }
    facts
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn names_types_and_labels_are_facts() {
        let text = "# HELP a {x=\"\"}\n# TYPE a counter\na_total{b=\"c=\",d=\"e\"} 1\n";
        let expected = ["a counter", "a_total label b", "a_total label d"];
        let expected = expected.map(|fact| format!("metric agent {fact}"));
        assert_eq!(parse("agent", text), expected.into());
    }
}
