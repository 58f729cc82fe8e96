//! Colors, and JSON and YAML as scripts read them.

use super::wants_color;
use nube_present::json::*;

use nube_proto::v1::{Instance, InstanceState};

fn sample() -> Instance {
    Instance {
        id: "i-00c0ffee00c0ffee".into(),
        name: "web".into(),
        state: InstanceState::Running as i32,
        memory_mib: 512,
        price_nanos_per_hour: 2_000_000,
        labels: [("team".to_owned(), "web".to_owned())].into(),
        ..Instance::default()
    }
}

#[test]
fn json_is_proto3_json_with_proto_names() {
    let text = json(&sample()).expect("json");
    crate::golden::check("instance_json", &text);
    let value: serde_json::Value = serde_json::from_str(&text).expect("valid");
    assert_eq!(value["memory_mib"], "512");
    assert_eq!(value["state"], "INSTANCE_STATE_RUNNING");
    assert_eq!(value["node_reachable"], false);
}

#[test]
fn a_line_is_a_line() {
    let mut message = sample();
    message.reason = "a\nb\u{9b}".into();
    let line = json_line(&message).expect("json");
    assert!(!line.contains(['\n', '\u{9b}']), "{line}");
    let parsed: serde_json::Value = serde_json::from_str(&line).expect("valid");
    assert_eq!(parsed, value(&message).expect("value"));
}

#[test]
fn yaml_matches_json() {
    let text = yaml(&sample()).expect("yaml");
    let from_yaml: serde_json::Value = serde_yaml_ng::from_str(&text).expect("valid");
    assert_eq!(from_yaml, value(&sample()).expect("value"));
}

#[test]
fn control_characters_are_escaped() {
    let mut message = sample();
    message.reason = "a\u{1b}[31m\u{9b}31m\u{7f}".into();
    for text in [json(&message), yaml(&message)] {
        let text = text.expect("text");
        assert!(!text.contains(['\u{1b}', '\u{9b}', '\u{7f}']), "{text}");
    }
    let text = json(&message).expect("json");
    let value: serde_json::Value = serde_json::from_str(&text).expect("still valid");
    assert_eq!(value["reason"], message.reason);
}

#[test]
fn colors_are_refused_by_no_color_and_dumb_terminals() {
    let with = |set: &'static [(&str, &str)]| {
        wants_color(|name| {
            let found = set.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| value.into())
        })
    };
    assert!(with(&[("TERM", "xterm")]));
    assert!(with(&[("NO_COLOR", "")]));
    assert!(!with(&[("NO_COLOR", "1"), ("TERM", "xterm")]));
    assert!(!with(&[("TERM", "dumb")]));
}

#[test]
fn formulas_stay_text_and_numbers_stay_numbers() {
    for formula in ["=1+1", "+1", "-1+A1", "@SUM(A1)", "\t=cmd"] {
        assert_eq!(
            nube_present::spreadsheet::not_a_formula(formula.into()),
            format!("'{formula}")
        );
    }
    for plain in ["", "web", "-0.50", "12", "a=b"] {
        assert_eq!(
            nube_present::spreadsheet::not_a_formula(plain.into()),
            plain
        );
    }
}
