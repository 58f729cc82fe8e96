//! Builds nftables transactions as JSON, and applies them with `nft`.
//!
//! A table is replaced as a whole, in one transaction, and only if it differs. Each has an empty
//! chain named after the hash of its content, so a restarted agent need not compare rules. Names
//! and values come from ids and typed values, never from user input.

mod filled;
pub mod frames;
mod standing;

use std::collections::BTreeSet;
use std::io;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::tool;

pub use filled::{Element, Filled};
pub use standing::Standing;

const NFT: &str = "/usr/sbin/nft";
const MARK_PREFIX: &str = "content_";

/// One table, ready to be put into the kernel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Table {
    family: &'static str,
    name: String,
    marks: Vec<String>,
    /// The sets whose elements a [`Filled`] changes.
    filled: BTreeSet<String>,
    commands: Vec<Value>,
}

impl Table {
    /// Names of the chains that hold the content's hashes.
    pub fn marks(&self) -> &[String] {
        &self.marks
    }

    /// The transaction, for tests and debugging.
    pub fn commands(&self) -> &[Value] {
        &self.commands
    }
}

/// Atomically replaces the tables that differ from the kernel's. Returns how many changed.
pub fn replace(standing: &Standing, tables: &[Table]) -> io::Result<u64> {
    let mut commands = Vec::new();
    let mut changes = 0;
    for table in tables.iter().filter(|table| !standing.is(table)) {
        commands.extend(table.commands.iter().cloned());
        changes += 1;
    }
    if changes > 0 {
        apply(&json!({ "nftables": commands }))?;
    }
    Ok(changes)
}

/// Atomically applies rules in the calling thread's namespace. Blocks while `nft` runs.
pub fn apply(rules: &Value) -> io::Result<()> {
    run(rules).map(|_| ())
}

/// Runs a `list` command and returns its entries.
pub fn query(command: &Value) -> io::Result<Vec<Value>> {
    let text = run(command)?;
    if text.trim().is_empty() {
        return Ok(Vec::new());
    }
    let mut answer: Value = serde_json::from_str(&text).map_err(io::Error::other)?;
    match answer["nftables"].take() {
        Value::Array(entries) => Ok(entries),
        _ => Err(io::Error::other("the output of nft is not a list")),
    }
}

fn run(commands: &Value) -> io::Result<String> {
    tool::run(NFT, &["--json", "--file", "-"], &commands.to_string())
}

/// A transaction under construction.
pub struct Rules {
    family: &'static str,
    table: String,
    filled: BTreeSet<String>,
    commands: Vec<Value>,
}

impl Rules {
    /// Starts a table that replaces the one with the same name. `add` precedes `delete`, so that
    /// the deletion cannot fail because the table is missing.
    pub fn replacing(family: &'static str, table: &str) -> Self {
        let name = json!({ "family": family, "name": table });
        Self {
            family,
            table: table.to_owned(),
            filled: BTreeSet::new(),
            commands: vec![
                json!({ "add": { "table": name } }),
                json!({ "delete": { "table": name } }),
                json!({ "add": { "table": name } }),
            ],
        }
    }

    /// Starts additions to an existing table.
    pub fn extending(family: &'static str, table: &str) -> Self {
        Self {
            commands: Vec::new(),
            ..Self::replacing(family, table)
        }
    }

    /// Returns the fields that identify an object of this table.
    fn named(&self, name: &str) -> serde_json::Map<String, Value> {
        let value = json!({ "family": self.family, "table": self.table, "name": name });
        match value {
            Value::Object(map) => map,
            _ => unreachable!("an object was written"),
        }
    }

    fn add(&mut self, kind: &str, object: serde_json::Map<String, Value>) {
        self.commands.push(json!({ "add": { kind: object } }));
    }

    /// A chain that others jump to.
    pub fn chain(&mut self, name: &str) {
        let chain = self.named(name);
        self.add("chain", chain);
    }

    /// A chain attached to a netfilter hook.
    pub fn base_chain(&mut self, name: &str, kind: &str, hook: &str, priority: i32, policy: &str) {
        let mut chain = self.named(name);
        chain.insert("type".into(), json!(kind));
        chain.insert("hook".into(), json!(hook));
        chain.insert("prio".into(), json!(priority));
        chain.insert("policy".into(), json!(policy));
        self.add("chain", chain);
    }

    /// A chain on a device's ingress hook, with policy drop.
    pub fn ingress_chain(&mut self, name: &str, device: &str) {
        let mut chain = self.named(name);
        chain.insert("type".into(), json!("filter"));
        chain.insert("hook".into(), json!("ingress"));
        chain.insert("dev".into(), json!(device));
        chain.insert("prio".into(), json!(-300));
        chain.insert("policy".into(), json!("drop"));
        self.add("chain", chain);
    }

    /// A rule at the end of a chain.
    pub fn rule(&mut self, chain: &str, statements: Vec<Value>) {
        let rule = json!({
            "family": self.family, "table": self.table, "chain": chain, "expr": statements,
        });
        self.commands.push(json!({ "add": { "rule": rule } }));
    }

    /// A named counter.
    pub fn counter(&mut self, name: &str) {
        let counter = self.named(name);
        self.add("counter", counter);
    }

    /// A set with its elements; `types` names what an element consists of.
    pub fn set(&mut self, name: &str, types: &[&str], elements: Vec<Value>) {
        let mut set = self.named(name);
        set.insert("type".into(), kind(types));
        if !elements.is_empty() {
            set.insert("elem".into(), Value::Array(elements));
        }
        self.add("set", set);
    }

    /// A set that may be large, and gets its elements from a [`Filled`].
    pub fn filled_set(&mut self, name: &str, types: &[&str]) {
        self.set(name, types, Vec::new());
        self.filled.insert(name.to_owned());
    }

    /// A set whose elements count the packets that match them.
    pub fn counting_set(&mut self, name: &str, element_type: &str) {
        let mut set = self.named(name);
        set.insert("type".into(), json!(element_type));
        set.insert("stmt".into(), json!([{ "counter": null }]));
        self.add("set", set);
    }

    /// A map from values to verdicts.
    pub fn verdicts(&mut self, name: &str, types: &[&str], elements: Vec<Value>) {
        let mut map = self.named(name);
        map.insert("type".into(), kind(types));
        map.insert("map".into(), json!("verdict"));
        if !elements.is_empty() {
            map.insert("elem".into(), Value::Array(elements));
        }
        self.add("map", map);
    }

    /// Adds the content hash.
    pub fn finish(self) -> Table {
        let digest = self.digest();
        self.finish_as(digest)
    }

    /// Adds the hash of an equivalent table.
    pub fn finish_as(mut self, digest: u64) -> Table {
        let mark = format!("{MARK_PREFIX}{digest:016x}");
        self.chain(&mark);
        // `nft flush table` keeps chains, and removes this rule with all others.
        self.rule(&mark, vec![json!({ "return": null })]);
        self.order();
        Table {
            family: self.family,
            name: self.table,
            marks: vec![mark],
            filled: self.filled,
            commands: self.commands,
        }
    }

    /// Puts chains, counters and sets before what refers to them, because the kernel processes a
    /// transaction in order.
    fn order(&mut self) {
        const ORDER: [&str; 5] = ["table", "counter", "chain", "set", "map"];
        self.commands.sort_by_key(|command| {
            let added = &command["add"];
            // The table's deletion sorts with its additions, and the stable sort keeps their order.
            let has_kind =
                |kind: &&str| added.get(*kind).is_some() || command["delete"].is_object();
            ORDER.iter().position(has_kind).unwrap_or(ORDER.len())
        });
    }

    /// The transaction alone, without a mark.
    pub fn commands(mut self) -> Value {
        self.order();
        json!({ "nftables": self.commands })
    }

    /// Hash of the commands so far.
    pub fn digest(&self) -> u64 {
        let mut hash = Sha256::new();
        for command in &self.commands {
            hash.update(command.to_string());
        }
        let bytes: [u8; 32] = hash.finalize().into();
        u64::from_be_bytes(*bytes.first_chunk().expect("32 bytes"))
    }
}

/// Returns the `type` field of a set or a map.
fn kind(types: &[&str]) -> Value {
    match types {
        [one] => json!(one),
        several => json!(several),
    }
}

/// A transaction that removes a table, if it exists.
pub fn no_table(family: &'static str, table: &str) -> Value {
    let mut rules = Rules::replacing(family, table);
    let name = json!({ "family": family, "name": table });
    rules.commands.push(json!({ "delete": { "table": name } }));
    json!({ "nftables": rules.commands })
}

/// Expressions and statements for rules.
pub mod word {
    use std::fmt::Display;

    use serde_json::{Value, json};

    pub fn accept() -> Value {
        json!({ "accept": null })
    }

    pub fn drop() -> Value {
        json!({ "drop": null })
    }

    /// Increments a named counter.
    pub fn count(counter: &str) -> Value {
        json!({ "counter": counter })
    }

    /// The `return` verdict.
    pub fn back() -> Value {
        json!({ "return": null })
    }

    pub fn jump(chain: &str) -> Value {
        json!({ "jump": { "target": chain } })
    }

    pub fn goto(chain: &str) -> Value {
        json!({ "goto": { "target": chain } })
    }

    pub fn masquerade() -> Value {
        json!({ "masquerade": null })
    }

    /// Equal to a value, or in a set.
    pub fn matches(left: Value, right: Value) -> Value {
        json!({ "match": { "op": "==", "left": left, "right": right } })
    }

    pub fn differs(left: Value, right: Value) -> Value {
        json!({ "match": { "op": "!=", "left": left, "right": right } })
    }

    pub fn meta(key: &str) -> Value {
        json!({ "meta": { "key": key } })
    }

    pub fn payload(protocol: &str, field: &str) -> Value {
        json!({ "payload": { "protocol": protocol, "field": field } })
    }

    /// Bits at an offset from the start of a header: `ll`, `nh` or `th`.
    pub fn raw(base: &str, offset: u32, length: u32) -> Value {
        json!({ "payload": { "base": base, "offset": offset, "len": length } })
    }

    pub fn concat(parts: Vec<Value>) -> Value {
        json!({ "concat": parts })
    }

    /// An anonymous set.
    pub fn any_of(values: Vec<Value>) -> Value {
        json!({ "set": values })
    }

    pub fn prefix(address: impl Display, length: u8) -> Value {
        json!({ "prefix": { "addr": address.to_string(), "len": length } })
    }

    /// Matches `saddr` or `daddr`, in the range's family.
    pub fn within(field: &str, range: impl Into<nube_types::net::IpPrefix>) -> Value {
        let range = range.into();
        let family = if range.address().is_ipv4() {
            "ip"
        } else {
            "ip6"
        };
        matches(
            payload(family, field),
            prefix(range.address(), range.length()),
        )
    }

    pub fn between(first: u16, last: u16) -> Value {
        if first == last {
            json!(first)
        } else {
            json!({ "range": [first, last] })
        }
    }

    /// The value of `key` in an anonymous map, whose elements are pairs.
    pub fn lookup(key: Value, pairs: Vec<Value>) -> Value {
        json!({ "map": { "key": key, "data": { "set": pairs } } })
    }

    pub fn assign(key: Value, value: Value) -> Value {
        json!({ "mangle": { "key": key, "value": value } })
    }

    pub fn text(value: impl Display) -> Value {
        json!(value.to_string())
    }

    pub fn mac(address: [u8; 6]) -> Value {
        let [a, b, c, d, e, f] = address;
        json!(format!("{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}"))
    }

    /// Matches the input interface.
    pub fn from_link(pattern: &str) -> Value {
        matches(meta("iifname"), json!(pattern))
    }

    /// Matches the output interface.
    pub fn to_link(pattern: &str) -> Value {
        matches(meta("oifname"), json!(pattern))
    }

    /// Matches the conntrack states `established` and `related`.
    pub fn established() -> Value {
        state(json!(["established", "related"]))
    }

    pub fn invalid() -> Value {
        state(json!("invalid"))
    }

    /// Matches any of these conntrack states.
    pub fn state(states: Value) -> Value {
        let state = json!({ "ct": { "key": "state" } });
        json!({ "match": { "op": "in", "left": state, "right": states } })
    }

    /// The flow's destination was translated.
    pub fn translated() -> Value {
        let status = json!({ "ct": { "key": "status" } });
        json!({ "match": { "op": "in", "left": status, "right": "dnat" } })
    }

    /// Matches the conntrack direction: `original` or `reply`.
    pub fn direction(word: &str) -> Value {
        matches(json!({ "ct": { "key": "direction" } }), json!(word))
    }

    /// The destination that the flow's first packet had.
    pub fn first_destination() -> Value {
        json!({ "ct": { "key": "ip daddr", "dir": "original" } })
    }
}
