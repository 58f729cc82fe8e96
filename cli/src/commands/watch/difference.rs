//! Summarizes the difference between two versions of a resource. Fields are compared generically by
//! their API names, so new fields need no code here.

use std::collections::BTreeMap;

use nube_present::json;
use nube_proto::v1::Change;
use nube_proto::v1::change::Object;
use serde_json::{Map, Value as Json};

use super::ChangeSummary;
use crate::output::table::Tone;

/// Beyond this many resources, entries are evicted, and their next change is shown without the
/// previous values.
const RECORDS_MAX: usize = 100_000;
/// Longer values are reported only as changed.
const SHOWN_CHARS_MAX: usize = 60;

type Fields = Map<String, Json>;

/// The last seen version of each resource.
#[derive(Debug, Default)]
pub struct History {
    records: BTreeMap<(String, String), (String, Fields)>,
}

impl History {
    /// Records a change and describes it.
    pub fn record(&mut self, change: &Change, initial: bool) -> ChangeSummary {
        let key = (change.kind.clone(), change.id.clone());
        let Some(object) = change.object.as_ref().filter(|_| !change.removed) else {
            let old = self.records.remove(&key);
            return ChangeSummary {
                name: old.map(|(name, _)| name).unwrap_or_default(),
                what: "removed".to_owned(),
                tone: Tone::Neutral,
            };
        };
        let fields = fields(change);
        let (name, summary) = nube_present::resource::summary(object);
        let name = name.to_owned();
        let tone = summary.tone.unwrap_or(Tone::Neutral);
        let summary = summary.text;
        if let Object::Event(_) = object {
            // Events never change, so they need not be stored.
            let what = summary;
            return ChangeSummary { name, what, tone };
        }
        let before = self.records.insert(key, (name.clone(), fields.clone()));
        while self.records.len() > RECORDS_MAX {
            self.records.pop_first();
        }
        let what = match (before, initial) {
            (Some((_, before)), false) => differences(&before, &fields),
            (_, true) => summary,
            (None, false) if summary.is_empty() => "set".to_owned(),
            (None, false) => summary,
        };
        ChangeSummary { name, what, tone }
    }
}

/// The fields of a change's object, as JSON.
fn fields(change: &Change) -> Fields {
    match json::value(change) {
        Ok(Json::Object(mut all)) => match all.remove(&change.kind) {
            Some(Json::Object(fields)) => fields,
            _ => Fields::new(),
        },
        _ => Fields::new(),
    }
}

/// Fields that change with every change, or follow from others.
const IGNORED: [&str; 5] = [
    "revision",
    "state_changed_at_ms",
    "last_seen_at_ms",
    "generation",
    "applied_generation",
];

/// For example `state starting → running, reason no space`.
fn differences(before: &Fields, now: &Fields) -> String {
    let mut changes = Vec::new();
    // Show the state first, because it matters most.
    let first = now.get_key_value("state").into_iter();
    let rest = now.iter().filter(|(field, _)| *field != "state");
    for (field, value) in first.chain(rest) {
        let old = before.get(field);
        if old == Some(value) || IGNORED.contains(&field.as_str()) {
            continue;
        }
        let name = field.strip_suffix("_ms").unwrap_or(field).replace('_', " ");
        changes.push(
            match (
                old.and_then(|old_value| display_value(field, old_value)),
                display_value(field, value),
            ) {
                (_, None) => format!("{name} changed"),
                (None, Some(now)) => format!("{name} {now}"),
                (Some(old), Some(now)) if old.is_empty() => format!("{name} {now}"),
                (Some(_), Some(now)) if now.is_empty() => format!("{name} cleared"),
                (Some(old), Some(now)) => format!("{name} {old} → {now}"),
            },
        );
    }
    match changes.is_empty() {
        // Only ignored fields changed.
        true => "touched".to_owned(),
        false => changes.join(", "),
    }
}

/// Formats a value for display; `None` if it is long or structured.
fn display_value(field: &str, value: &Json) -> Option<String> {
    let text = match value {
        Json::Null => String::new(),
        Json::Bool(true) => "yes".to_owned(),
        Json::Bool(false) => "no".to_owned(),
        Json::Number(number) => number.to_string(),
        Json::String(text) => enum_value(field, text),
        Json::Object(_) | Json::Array(_) => return None,
    };
    (text.chars().count() <= SHOWN_CHARS_MAX).then_some(text)
}

/// `INSTANCE_STATE_RUNNING` → `running`: enum values end with the field's name
/// and the value.
fn enum_value(field: &str, text: &str) -> String {
    let upper = text.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let mark = format!("{}_", field.to_uppercase());
    match text.find(&mark).filter(|_| upper) {
        Some(at) => text[at + mark.len()..]
            .to_lowercase()
            .replace("unspecified", ""),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn describe(before: &str, now: &str) -> String {
        let parse = |text| serde_json::from_str::<Fields>(text).expect("an object");
        differences(&parse(before), &parse(now))
    }

    #[test]
    fn differences_are_described_in_words() {
        let before = r#"{"state": "INSTANCE_STATE_STARTING", "reason": "", "revision": "1"}"#;
        let now = r#"{"state": "INSTANCE_STATE_RUNNING", "reason": "", "revision": "2"}"#;
        assert_eq!(describe(before, now), "state starting → running");
        assert_eq!(describe(now, now), "touched");
        assert_eq!(
            describe(
                r#"{"drained": false, "labels": {}}"#,
                r#"{"drained": true, "labels": {"a": "b"}}"#
            ),
            "drained no → yes, labels changed"
        );
        assert_eq!(
            describe(r#"{"reason": "x"}"#, r#"{"reason": ""}"#),
            "reason cleared"
        );
        assert_eq!(describe("{}", r#"{"zone": "b"}"#), "zone b");
        let long = format!(r#"{{"reason": "{}"}}"#, "x".repeat(61));
        assert_eq!(describe("{}", &long), "reason changed");
    }
}
