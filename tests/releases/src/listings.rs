//! What a release's `cloudctl` printed about a cluster, and the comparison with what the
//! current one prints. Every recorded field must be equal; new fields are allowed.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use serde_json::{Map, Value};

use crate::cluster::Cluster;
use crate::scenario::Scenario;

/// The output of each command line: JSON, or CSV as a string.
pub type Listings = BTreeMap<String, Value>;

const OF_CLUSTER: [&str; 6] = [
    "project list",
    "principal list",
    "node list",
    "type list",
    "address pool list",
    "events --all-projects --last 100000",
];
const OF_PROJECT: [&str; 10] = [
    "list --all",
    "image list",
    "ssh-key list",
    "access-key list",
    "network list",
    "subnet list",
    "security-group list",
    "address list",
    "load-balancer list",
    "bill usage",
];
const OF_CLUSTER_SINCE_0_2_0: [&str; 6] = [
    "type list --all",
    "price show",
    "invoice seller",
    "credit show --project acme",
    "backup verify first",
    "backup verify root --project shop",
];
const OF_PROJECT_SINCE_0_2_0: [&str; 9] = [
    "volume list",
    "backup list",
    "backup schedules",
    "scaling-group list",
    "gateway list",
    "route-table list",
    "invoice buyer",
    "budget show",
    "webhook list",
];
const SINCE_0_3_0: [&str; 10] = [
    "site show",
    "user list",
    "user invitations",
    "user invitations --project shop",
    "uplink show",
    "expose",
    "prefix-list list",
    "nat-gateway list",
    "launch-template list",
    "aws alias",
];
const SINCE_0_4_0: [&str; 5] = [
    "child list --project school",
    "class list --project school",
    "credit payments --project acme",
    "backup verify before-restore",
    "publish",
];
const BILLS: [&str; 3] = ["bill --by line", "bill --by day", "bill --by instance"];

/// Fields that change with time or because the agent is not running.
const VOLATILE: [&str; 36] = [
    ".revision",
    ".as_of_ms",
    ".instances[].node_reachable",
    ".instances[].exposed_ports[].host_unreachable",
    ".exposed_ports[].host_unreachable",
    ".instances[].published_names[].problem",
    ".published_names[].problem",
    ".nodes[].state",
    ".nodes[].revision",
    ".nodes[].last_seen_at_ms",
    // These sum up the lines, some of which are open.
    ".total_nanos",
    ".adjustment_nanos",
    ".saved_by_sleep_nanos",
    // A budget and credit in the current month.
    ".month",
    ".spent_nanos",
    ".forecast_nanos",
    ".cost_nanos_per_hour",
    ".balance_nanos",
    ".runway",
    ".open_month",
    ".closing_blocked",
    ".schedules[].next_at_ms",
    ".webhooks[].pending",
    ".webhooks[].last_attempt_ms",
    ".webhooks[].last_error",
    ".children[].spent_nanos",
    ".children[].instances[].node_reachable",
    ".load_balancers[].revision",
    ".classes[].spent_nanos",
    // A student's server of 0.4.0 was recorded while it stopped, and its deadline passes.
    ".children[].instances[].state",
    ".children[].instances[].state_changed_at_ms",
    ".children[].instances[].reason",
    ".children[].instances[].reason_code",
    ".children[].instances[].revision",
    // The URL has the controller's port.
    ".children[].people[].invitation_url",
    // The fixtures lack large files, which the leader soon notices.
    ".images[].damaged",
];
/// Lists that may get new items, in any position.
const EXTENSIBLE: [&str; 5] = [
    ".events",
    ".intervals",
    ".lines",
    ".rows",
    ".instance_types",
];
/// Fields of an open interval or bill line that grow.
const GROWING: [&str; 3] = ["seconds", "mib_seconds", "amount_nanos"];
/// Fields that are final only when it has been closed.
const UNSETTLED: [&str; 6] = [
    "open",
    "amount",
    "minimum_seconds",
    "ended_at_ms",
    "end_index",
    "end_reason",
];

/// `--from DAY --to DAY` around now, so that the same bill is printed in any later month.
pub fn period() -> Result<String> {
    let day = |when: &str| {
        let mut date = std::process::Command::new("date");
        nube_harness::run(date.args(["-u", "+%F", "-d", when]))?.ok()
    };
    let from = day("yesterday")?;
    let to = day("now")?;
    Ok(format!("--from {} --to {}", from.trim(), to.trim()))
}

pub fn record(cluster: &Cluster, scenario: &mut Scenario<'_>) -> Result<Listings> {
    let period = period()?;
    let mut lines = Vec::from(OF_CLUSTER.map(String::from));
    let has_volumes = cluster.programs.has_volumes()?;
    if has_volumes {
        lines.extend(OF_CLUSTER_SINCE_0_2_0.map(String::from));
    }
    if cluster.programs.has_sleep()? {
        lines.extend(SINCE_0_3_0.map(String::from));
    }
    if cluster.programs.has_classes()? {
        lines.extend(SINCE_0_4_0.map(String::from));
    }
    let mut tables = Vec::new();
    for project in ["--project default", "--project shop"] {
        lines.extend(OF_PROJECT.map(|line| format!("{line} {project}")));
        lines.push(format!("bill {period} {project}"));
        if cluster.programs.has_containers()? {
            lines.push(format!("snapshot list {project}"));
        }
        if has_volumes {
            lines.extend(OF_PROJECT_SINCE_0_2_0.map(|line| format!("{line} {project}")));
        }
        tables.push(format!("bill usage {project} -o csv"));
        tables.extend(BILLS.map(|line| format!("{line} {period} {project} -o csv")));
    }
    let mut listings = Listings::new();
    for line in lines {
        listings.insert(line.clone(), scenario.step(&line)?);
    }
    for line in tables {
        let table = cluster.ctl(&line)?;
        let command = line.split(" --from").next().unwrap_or_default();
        let command = command.split(" --project").next().unwrap_or_default();
        let header = table.lines().next().unwrap_or_default();
        scenario.facts.insert(format!("csv {command}: {header}"));
        listings.insert(line, table.into());
    }
    Ok(listings)
}

/// Repeats each command, and fails with all differences.
pub fn compare(cluster: &Cluster, listings: &Listings) -> Result<()> {
    let mut found = Vec::new();
    // A day's row sums up lines that start after the recording, too.
    let is_final = |(line, _): &(&String, &Value)| !line.starts_with("bill --by day");
    for (line, recorded) in listings.iter().filter(is_final) {
        let differences = match recorded {
            Value::String(table) => differences(&rows(table), &rows(&cluster.ctl(line)?)),
            _ => differences(recorded, &cluster.json(line)?),
        };
        found.extend(differences.iter().map(|text| format!("`{line}`: {text}")));
    }
    ensure!(found.is_empty(), "changed:\n{}", found.join("\n"));
    Ok(())
}

/// No value in a bill contains a comma.
fn rows(table: &str) -> Value {
    let mut lines = table.lines();
    let header: Vec<&str> = lines.next().unwrap_or_default().split(',').collect();
    let row = |line: &str| -> Map<String, Value> {
        let values = header.iter().zip(line.split(','));
        values
            .map(|(name, value)| ((*name).to_owned(), value.into()))
            .collect()
    };
    serde_json::json!({ "rows": lines.map(row).collect::<Vec<_>>() })
}

/// Each recorded value that is missing from `current` or differs there.
pub fn differences(recorded: &Value, current: &Value) -> Vec<String> {
    let mut found = Vec::new();
    walk("", recorded, current, &mut found);
    found
}

fn walk(path: &str, recorded: &Value, current: &Value, found: &mut Vec<String>) {
    match (recorded, current) {
        _ if VOLATILE.contains(&path) && !current.is_null() => {}
        (Value::Object(fields), Value::Object(_)) => {
            let is_open = is_open(recorded);
            for (name, value) in fields {
                let now = &current[name];
                let name = name.as_str();
                let has_grown =
                    GROWING.contains(&name) && number(now).ok() >= least(recorded, name);
                let is_unsettled = is_open && (has_grown || UNSETTLED.contains(&name));
                // Up to 0.4.0, a running instance's traffic of the current day was shown as closed.
                // A fixture's day is current until the first tick sets the cluster's clock.
                let is_corrected = name == "open" && recorded["resource"] == "internet-out";
                if !is_unsettled && !is_corrected {
                    walk(&format!("{path}.{name}"), value, now, found);
                }
            }
        }
        (Value::Array(items), Value::Array(now)) => walk_list(path, items, now, found),
        _ if recorded == current => {}
        // The overlay has been encrypted since 4ca8fc2, which takes 80 bytes of each packet.
        _ if path.ends_with(".mtu") && *recorded == 1450 && *current == 1370 => {}
        // One hour after its deletion, an instance's name disappears from the bill.
        _ if is_billed_name(path) && recorded == "gone" && current == "" => {}
        _ if is_corrected_quote(path, recorded, current) => {}
        _ => found.push(format!("{path} was {recorded}, is {current}")),
    }
}

/// 0.2.0 quoted list prices. The scenario has a discount of 10%, and caps `n1.large` at 45 a month.
fn is_corrected_quote(path: &str, recorded: &Value, current: &Value) -> bool {
    let is_quote =
        path.ends_with(".price_nanos_per_hour") || path.ends_with(".price_nanos_per_month");
    // Most values are no numbers, and each error may capture a backtrace.
    if !is_quote {
        return false;
    }
    let (Ok(listed), Ok(quoted)) = (number(recorded), number(current)) else {
        return false;
    };
    let is_capped = (listed, quoted) == (58_400_000_000, 45_000_000_000);
    is_capped || (listed * 9).abs_diff(quoted * 10) < 10
}

/// The least that a field of an open line can become. Its amount may include the rest of a minimum
/// duration, which goes away when the run continues on a line of newer prices.
fn least(line: &Value, field: &str) -> Option<u64> {
    let value = number(&line[field]).ok()?;
    match (number(&line["seconds"]), number(&line["minimum_seconds"])) {
        (Ok(used), Ok(rest @ 1..)) if field == "amount_nanos" => {
            // Both amounts are rounded.
            Some((value * used / (used + rest)).saturating_sub(1))
        }
        _ => Some(value),
    }
}

fn walk_list(path: &str, recorded: &[Value], current: &[Value], found: &mut Vec<String>) {
    let item_path = format!("{path}[]");
    if EXTENSIBLE.contains(&path) {
        for item in recorded {
            let candidates = current.iter().map(|candidate| {
                let mut found = Vec::new();
                walk(&item_path, item, candidate, &mut found);
                found
            });
            let closest = candidates.min_by_key(Vec::len);
            found.extend(closest.unwrap_or_else(|| vec![format!("{path} is empty")]));
        }
        return;
    }
    // A deleted instance is listed for one hour, and an invitation until it expires.
    let is_expected = |item: &&Value| {
        let may_be_gone =
            item["state"] == "INSTANCE_STATE_DELETED" || path == ".invitations" && is_expired(item);
        !may_be_gone || current.iter().any(|c| c["id"] == item["id"])
    };
    let recorded: Vec<&Value> = recorded.iter().filter(is_expected).collect();
    if recorded.len() != current.len() {
        let before = recorded.len();
        let now = current.len();
        return found.push(format!("{path} had {before} items, has {now}"));
    }
    for (item, now) in recorded.into_iter().zip(current) {
        // Since 4ca8fc2, `list` sorts by name.
        let same = current.iter().find(|now| now["id"] == item["id"]);
        let now = same.filter(|_| path == ".instances").unwrap_or(now);
        walk(&item_path, item, now, found);
    }
}

fn is_expired(invitation: &Value) -> bool {
    let expiry = number(&invitation["expires_at_ms"]).map(Duration::from_millis);
    expiry.is_ok_and(|expiry| UNIX_EPOCH + expiry <= SystemTime::now())
}

fn is_billed_name(path: &str) -> bool {
    (path.starts_with(".lines[]") || path.starts_with(".rows[]")) && path.ends_with("_name")
}

/// Whether an interval or a bill line still accrues.
pub fn is_open(item: &Value) -> bool {
    item["open"] == true || item["open"] == "true" || item["ended_at_ms"] == "0"
}

/// proto3 JSON writes 64-bit integers as strings.
pub fn number(value: &Value) -> Result<u64> {
    Ok(value.as_str().context("not a string")?.parse()?)
}

#[cfg(test)]
mod test {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_new_fields_and_volatile_values_may_differ() {
        let old = json!({"revision": "1", "keys": [{"id": "a", "revision": "1"}]});
        let count = |new: Value| differences(&old, &new).len();
        let key = json!({"id": "a", "revision": "1", "new": 1});
        assert_eq!(count(json!({"revision": "2", "keys": [key]})), 0);
        assert_eq!(count(json!({"keys": [key]})), 1);
        assert_eq!(count(json!({"revision": "1", "keys": []})), 1);
        assert_eq!(count(json!({"revision": "1", "keys": [key, key]})), 1);
        let changed = json!({"id": "a", "revision": "2"});
        assert_eq!(count(json!({"revision": "1", "keys": [changed]})), 1);
    }

    #[test]
    fn traffic_may_be_open_again_but_keeps_its_amount() {
        let count = |old: &str, new: &str| {
            let table = |row| rows(&format!("resource,amount_nanos,open\n{row}"));
            differences(&table(old), &table(new)).len()
        };
        assert_eq!(count("internet-out,5,false", "internet-out,5,true"), 0);
        assert_eq!(count("internet-out,5,false", "internet-out,6,false"), 1);
        assert_eq!(count("address,5,false", "address,5,true"), 1);
    }

    #[test]
    fn a_closed_line_is_exact_and_an_open_one_only_grows() {
        let count = |old: &str, new: &str| {
            let table = |row| rows(&format!("line,amount_nanos,open\n{row}"));
            differences(&table(old), &table(new)).len()
        };
        assert_eq!(count("a,5,false", "b,1,true\na,5,false"), 0);
        assert_eq!(count("a,5,false", "a,6,false"), 1);
        assert_eq!(count("a,5,false", ""), 1);
        assert_eq!(count("a,5,true", "a,6,false"), 0);
        assert_eq!(count("a,5,true", "a,4,true"), 1);
        let line = |amount: &str, rest: &str| json!({"open": true, "seconds": "10", "minimum_seconds": rest, "amount_nanos": amount});
        assert!(differences(&line("600", "50"), &line("100", "0")).is_empty());
        assert!(!differences(&line("600", "50"), &line("90", "0")).is_empty());
    }
}
