//! Drops what a network's ACL does not allow across the borders of its subnets. It has no state.

use nube_types::net::{IpPrefix, TRANSIT, address_v6};
use serde_json::json;

use super::{OVERLAY, Policy, TAP_PATTERN};
use crate::host::nft::Rules;
use crate::host::nft::word::{accept, drop, from_link, matches, meta, to_link, translated, within};

pub fn chain(rules: &mut Rules, policy: &Policy<'_>) {
    let spec = policy.spec;
    let chain = "acl";
    if spec.outside.denied.is_empty() {
        return;
    }
    rules.base_chain(chain, "filter", "forward", -5, "accept");
    // The ACL does not apply within a subnet.
    for range in spec.subnets.iter().map(|subnet| subnet.range) {
        // A guest's IPv6 address ends in the 32 bits of its IPv4 address.
        let mut v6 = vec![IpPrefix::around(
            address_v6(spec.id, range.address()),
            96 + range.length(),
        )];
        v6.extend(
            spec.outside
                .ways
                .prefixes
                .keys()
                .map(|prefix| prefix.subnet(spec.number, range)),
        );
        let pairs = v6.iter().flat_map(|from| v6.iter().map(|to| (*from, *to)));
        for (from, to) in pairs.chain([(range.into(), range.into())]) {
            rules.rule(
                chain,
                vec![within("saddr", from), within("daddr", to), accept()],
            );
        }
    }
    // Only the host that balances a flow knows its client, so it decides for the target's host.
    let inward = || from_link(OVERLAY);
    let outward = || to_link(OVERLAY);
    rules.rule(chain, vec![inward(), within("saddr", TRANSIT), accept()]);
    rules.rule(chain, vec![outward(), within("daddr", TRANSIT), accept()]);
    for &(is_egress, is_ipv6) in &spec.outside.denied {
        let guest = if is_egress {
            from_link(TAP_PATTERN)
        } else {
            to_link(TAP_PATTERN)
        };
        let family = if is_ipv6 { "ipv6" } else { "ipv4" };
        let family = || matches(meta("nfproto"), json!(family));
        rules.rule(chain, vec![guest, family(), drop()]);
        let via_overlay = if is_egress { inward() } else { outward() };
        rules.rule(chain, vec![via_overlay, translated(), family(), drop()]);
    }
}
