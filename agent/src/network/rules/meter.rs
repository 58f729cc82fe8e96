//! nftables counters of the bytes between guests and the internet, for billing. The table is
//! created once and never replaced, so elements keep their counts while others come and go.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use nube_types::net::TRANSIT;
use serde_json::{Value, json};

use super::{UPLINK, balance, outside};
use crate::host::nft::Rules;
use crate::host::nft::word::{between, from_link, matches, payload, to_link, within};

/// Name of the table, in the family `inet`.
pub const TABLE: &str = "nube_meter";
const LIFE_PREFIX: &str = "life_";
const SETS: [&str; 2] = ["bytes_out", "bytes_in"];
/// A guest's IPv6 address ends in its IPv4 address, and only that end is stored.
const SETS_V6: [&str; 2] = ["bytes_out_6", "bytes_in_6"];

/// What was counted since the table was made.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Reading {
    /// Id of this instance of the table. Counters restart when it changes.
    pub life: String,
    /// The table has its [`extension`].
    pub is_extended: bool,
    /// From and to each guest, in bytes.
    pub bytes: BTreeMap<Ipv4Addr, (u64, u64)>,
}

/// Creates the table. `life` is an id that no earlier instance of the table had.
pub fn create(life: u64) -> Value {
    let mut rules = Rules::replacing("inet", TABLE);
    for name in SETS {
        rules.counting_set(name, "ipv4_addr");
    }
    // The chain runs after the filter, so that dropped packets are not billed, and before SNAT.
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

/// Adds what 0.2.0 did not count to a table with these guests: IPv6, and traffic that reaches the
/// internet through another host.
pub fn extension<'a>(guests: impl Iterator<Item = &'a Ipv4Addr>) -> Value {
    let mut rules = Rules::extending("inet", TABLE);
    let ways = [
        (to_link(UPLINK), "saddr", "daddr", "dport"),
        (from_link(UPLINK), "daddr", "saddr", "sport"),
    ];
    for (direction, (uplink, guest_field, peer_field, peer_port)) in ways.into_iter().enumerate() {
        rules.counting_set(SETS_V6[direction], "ipv6_addr");
        let v4 = || {
            matches(
                payload("ip", guest_field),
                json!(format!("@{}", SETS[direction])),
            )
        };
        let v6 = || {
            matches(
                json!({ "&": [payload("ip6", guest_field), "::ffff:ffff"] }),
                json!(format!("@{}", SETS_V6[direction])),
            )
        };
        let [overlay, mark] = &outside::relayed()[direction];
        let (first, last) = balance::INTERNET_PORTS;
        let is_client = matches(payload("th", peer_port), between(first, last));
        // Count IPv6 on the uplink, traffic through an edge, and internet clients of remote
        // balancers.
        rules.rule("to_forward", vec![uplink, v6()]);
        rules.rule("to_forward", vec![overlay.clone(), mark.clone(), v4()]);
        rules.rule("to_forward", vec![overlay.clone(), mark.clone(), v6()]);
        rules.rule(
            "to_forward",
            vec![
                overlay.clone(),
                within(peer_field, TRANSIT),
                is_client,
                v4(),
            ],
        );
    }
    let mut batch = rules.commands();
    if let Value::Array(commands) = &mut batch["nftables"] {
        commands.extend(guests.flat_map(|guest| change("add", guest)));
    }
    batch
}

/// The query whose result [`read`] parses.
pub fn list_query() -> Value {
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
        let name = set["name"].as_str().unwrap_or_default();
        let is_outbound = name.starts_with(SETS[0]);
        reading.is_extended |= SETS_V6.contains(&name);
        for element in set["elem"].as_array().into_iter().flatten() {
            let element = &element["elem"];
            let address = element["val"].as_str().and_then(|text| text.parse().ok());
            let bytes = element["counter"]["bytes"].as_u64();
            if let (Some(address), Some(bytes)) = (address, bytes) {
                let address = match address {
                    IpAddr::V4(address) => address,
                    // The low 32 bits are the guest's IPv4 address.
                    IpAddr::V6(address) => Ipv4Addr::from_bits(address.to_bits() as u32),
                };
                let (sent, received) = reading.bytes.entry(address).or_default();
                *(if is_outbound { sent } else { received }) += bytes;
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

/// Returns the commands that add a guest to all four sets, or delete it from them.
fn change(verb: &str, address: &Ipv4Addr) -> impl Iterator<Item = Value> {
    let v6 = SETS_V6.map(|set| (set, IpAddr::V6(address.to_ipv6_compatible())));
    SETS.map(|set| (set, IpAddr::V4(*address)))
        .into_iter()
        .chain(v6)
        .map(move |(name, address)| {
            let element = json!({
                "family": "inet", "table": TABLE, "name": name, "elem": [address.to_string()],
            });
            json!({ verb: { "element": element } })
        })
}

/// Commands that make the table count exactly these guests; `None` if it already does.
pub fn members(counted: &Reading, wanted: &BTreeSet<Ipv4Addr>) -> Option<Value> {
    let gone = counted
        .bytes
        .keys()
        .filter(|address| !wanted.contains(address));
    let new = wanted
        .iter()
        .filter(|address| !counted.bytes.contains_key(address));
    let gone = gone.flat_map(|guest| change("delete", guest));
    let new = new.flat_map(|guest| change("add", guest));
    let commands: Vec<Value> = gone.chain(new).collect();
    (!commands.is_empty()).then(|| json!({ "nftables": commands }))
}
