//! nftables counters of the bytes between guests and the internet, for billing. The table is
//! created once and never replaced, so elements keep their counts while others come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use serde_json::{Value, json};

use super::UPLINK;
use crate::host::nft::Rules;
use crate::host::nft::word::{from_link, matches, payload, to_link};

/// Name of the table, in the family `inet`.
pub const TABLE: &str = "nube_meter";
const LIFE_PREFIX: &str = "life_";
const SETS: [&str; 2] = ["bytes_out", "bytes_in"];

/// What was counted since the table was made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reading {
    /// Id of this instance of the table. Counters restart when it changes.
    pub life: String,
    /// From and to each guest, in bytes.
    pub bytes: BTreeMap<Ipv4Addr, (u64, u64)>,
}

/// Creates the table. `life` is an id that no earlier instance of the table had.
pub fn create(life: u64) -> Value {
    let mut rules = Rules::replacing("inet", TABLE);
    for name in SETS {
        rules.counting_set(name, "ipv4_addr");
    }
    // After the filter, so that dropped packets are not billed, and before SNAT.
    rules.base_chain("to_forward", "filter", "forward", 10, "accept");
    let member = |field, set| matches(payload("ip", field), json!(set));
    rules.rule(
        "to_forward",
        vec![to_link(UPLINK), member("saddr", "@bytes_out")],
    );
    rules.rule(
        "to_forward",
        vec![from_link(UPLINK), member("daddr", "@bytes_in")],
    );
    rules.chain(&format!("{LIFE_PREFIX}{life:016x}"));
    rules.commands()
}

/// The query whose result [`read`] parses.
pub fn question() -> Value {
    json!({ "nftables": [{ "list": { "table": { "family": "inet", "name": TABLE } } }] })
}

/// Parses the counters out of nft's JSON output.
pub fn read(answer: &[Value]) -> Reading {
    let mut reading = Reading::default();
    for entry in answer {
        if let Some(life) = entry["chain"]["name"].as_str()
            && let Some(life) = life.strip_prefix(LIFE_PREFIX)
        {
            life.clone_into(&mut reading.life);
        }
        let set = &entry["set"];
        let out = match set["name"].as_str() {
            Some("bytes_out") => true,
            Some("bytes_in") => false,
            _ => continue,
        };
        for element in set["elem"].as_array().into_iter().flatten() {
            let element = &element["elem"];
            let address = element["val"].as_str().and_then(|text| text.parse().ok());
            let bytes = element["counter"]["bytes"].as_u64();
            if let (Some(address), Some(bytes)) = (address, bytes) {
                let counts = reading.bytes.entry(address).or_default();
                *(if out { &mut counts.0 } else { &mut counts.1 }) = bytes;
            }
        }
    }
    reading
}

/// Makes the table count for these guests as well.
pub fn addition<'a>(guests: impl Iterator<Item = &'a Ipv4Addr>) -> Value {
    let commands: Vec<Value> = guests.flat_map(|guest| change("add", guest)).collect();
    json!({ "nftables": commands })
}

fn change(verb: &str, address: &Ipv4Addr) -> [Value; 2] {
    SETS.map(|name| {
        let element = json!({
            "family": "inet", "table": TABLE, "name": name, "elem": [address.to_string()],
        });
        json!({ verb: { "element": element } })
    })
}

/// Commands that make the table count exactly these guests; `None` if it already does.
pub fn members(counted: &Reading, wanted: &BTreeSet<Ipv4Addr>) -> Option<Value> {
    let gone = counted.bytes.keys().filter(|a| !wanted.contains(a));
    let new = wanted.iter().filter(|a| !counted.bytes.contains_key(a));
    let gone = gone.flat_map(|guest| change("delete", guest));
    let new = new.flat_map(|guest| change("add", guest));
    let commands: Vec<Value> = gone.chain(new).collect();
    (!commands.is_empty()).then(|| json!({ "nftables": commands }))
}
