//! Network partitions and packet loss between lab members. nftables drops packets at the receiver,
//! so senders see no error.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use super::network::Network;

const TABLE: &str = "inet nube_lab";

/// A set of network faults. The default has none.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cuts {
    /// Blocked (sender, receiver) pairs.
    pub one_way: BTreeSet<(String, String)>,
    /// The percentage of incoming packets that each member drops.
    pub loss_percent: BTreeMap<String, u8>,
}

impl Cuts {
    /// Blocks both directions between two members.
    pub fn both_ways(&mut self, one: &str, other: &str) {
        self.one_way.insert((one.to_owned(), other.to_owned()));
        self.one_way.insert((other.to_owned(), one.to_owned()));
    }

    /// Blocks all traffic between two groups.
    pub fn between(&mut self, left: &[String], right: &[String]) {
        for one in left {
            for other in right {
                self.both_ways(one, other);
            }
        }
    }

    /// Replaces the rules of every member.
    pub(super) fn apply(&self, network: &Network) -> anyhow::Result<()> {
        for member in network.members() {
            let mut senders = Vec::new();
            for (from, to) in &self.one_way {
                if to == member {
                    senders.push(network.address(from)?);
                }
            }
            let loss = self.loss_percent.get(member).copied().unwrap_or(0);
            network.rules(member, &rules(&senders, loss))?;
        }
        Ok(())
    }
}

/// Only addresses and numbers are interpolated, so nothing needs escaping.
pub(crate) fn rules(senders: &[String], loss_percent: u8) -> String {
    // Declaring the table first lets the deletion succeed if it does not exist.
    let mut text = format!("table {TABLE}\ndelete table {TABLE}\n");
    if senders.is_empty() && loss_percent == 0 {
        return text;
    }
    let mut chain = String::new();
    if !senders.is_empty() {
        let _ = writeln!(chain, "ip saddr {{ {} }} drop", senders.join(", "));
    }
    if loss_percent > 0 {
        let _ = writeln!(chain, "numgen random mod 100 < {loss_percent} drop");
    }
    let hook = "type filter hook input priority -300; policy accept;";
    let _ = write!(
        text,
        "table {TABLE} {{\nchain input {{\n{hook}\niifname \"lo\" accept\n{chain}}}\n}}\n"
    );
    text
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_cut_between_groups_leaves_the_groups_whole() {
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        let mut cuts = Cuts::default();
        cuts.between(&names(&["a", "b"]), &names(&["c"]));
        let pairs: Vec<_> = cuts
            .one_way
            .iter()
            .map(|(f, t)| format!("{f}{t}"))
            .collect();
        assert_eq!(pairs, ["ac", "bc", "ca", "cb"]);
    }

    #[test]
    fn no_fault_is_no_table() {
        assert_eq!(
            rules(&[], 0),
            "table inet nube_lab\ndelete table inet nube_lab\n"
        );
        let text = rules(&["10.214.0.11".to_owned()], 30);
        assert!(text.contains("ip saddr { 10.214.0.11 } drop"));
        assert!(text.contains("mod 100 < 30 drop"));
    }
}
