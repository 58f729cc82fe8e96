//! Facts about what `cloudctl` prints: JSON fields with their types, and CSV columns.

use serde_json::Value;

use super::Facts;

/// Commands whose second word is a subcommand, separated by spaces.
const GROUPS: &str = "access-key address backup bill budget cluster context credit gateway image \
    invoice load-balancer network node operation price principal project route-table \
    scaling-group security-group snapshot ssh-key subnet type volume webhook \
    aws cd customer launch-template mail nat-gateway prefix-list site uplink user";

pub fn json_facts(line: &str, output: &Value) -> Facts {
    let words: Vec<&str> = line.split(' ').collect();
    let length = match words.as_slice() {
        ["address", "pool", ..] => 3,
        [group, verb, ..] if !verb.starts_with('-') => {
            1 + usize::from(GROUPS.split(' ').any(|name| name == *group))
        }
        _ => 1,
    };
    let command = words[..length].join(" ");
    fields(&format!("json {command} "), output)
}

/// `PREFIX PATH TYPE` for each field at any depth.
pub fn fields(prefix: &str, value: &Value) -> Facts {
    let mut facts = Facts::new();
    walk(prefix, value, &mut facts);
    facts
}

fn walk(path: &str, value: &Value, facts: &mut Facts) {
    let kind = match value {
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items {
                walk(&format!("{path}[]"), item, facts);
            }
            "array"
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                walk(&format!("{path}.{name}"), field, facts);
            }
            "object"
        }
    };
    facts.insert(format!("{} {kind}", path.trim_end()));
}

/// Whether a current header has the columns of the fact `csv COMMAND: COLUMNS`. If
/// `in_order`, they must come first and in the same order.
pub fn has_columns(current: &Facts, fact: &str, in_order: bool) -> bool {
    let (command, old) = fact.split_once(": ").unwrap_or_default();
    let old: Vec<&str> = old.split(',').collect();
    let mut headers = current.iter().filter_map(|fact| fact.split_once(": "));
    headers.any(|(name, new)| {
        let new: Vec<&str> = new.split(',').collect();
        let has_all = old.iter().all(|column| new.contains(column));
        name == command && has_all && (!in_order || new.starts_with(&old))
    })
}

#[cfg(test)]
mod test {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_renamed_or_retyped_field_removes_a_fact() {
        let of = |item: Value| json_facts("node list --project a", &json!({"nodes": [item]}));
        let old = of(json!({"id": "1"}));
        assert!(old.contains("json node list .nodes[].id string"));
        assert!(old.is_subset(&of(json!({"id": "2", "new": 1}))));
        assert!(!old.is_subset(&of(json!({"id": 1}))));
        assert!(!old.is_subset(&of(json!({"node_id": "1"}))));
    }

    #[test]
    fn new_columns_go_at_the_end() {
        let check =
            |new: &str, in_order| has_columns(&[new.to_owned()].into(), "csv bill: a,b", in_order);
        assert!(check("csv bill: a,b,c", true));
        assert!(!check("csv bill: a,c,b", true));
        assert!(check("csv bill: a,c,b", false));
        assert!(!check("csv bill: a,bc", false));
        assert!(!check("csv bill usage: a,b", false));
    }
}
