//! Rules for published names. The proxy has applied the security groups to its client, so its
//! connections to the names' targets pass, and no others.
//!
//! ```text
//!  proxy ─► up0: DNAT from the alias to the guest ─► vx0 ─► guest's host ─► tap
//! ```

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use nube_types::net::PROXY;
use serde_json::{Value, json};

use super::{Policy, UPLINK, outside};
use crate::host::nft::Rules;
use crate::host::nft::word::{
    accept, concat, direction, drop, first_destination, from_link, goto, lookup, matches, payload,
    prefix, text, within,
};
use crate::network::published::{self, ALIASES};

/// Adds the rule that translates an alias to its guest, if this host runs the proxy.
pub(super) fn translate(rules: &mut Rules, policy: &Policy<'_>) {
    let aliases = published::aliases(policy.spec);
    if aliases.is_empty() || policy.spec.outside.ways.proxy != policy.overlay {
        return;
    }
    let pairs = aliases
        .into_iter()
        .map(|(guest, number)| json!([Ipv4Addr::from_bits(number.into()), guest]));
    let lower_half = json!({ "&": [payload("ip", "daddr"), "0.0.255.255"] });
    let dnat = json!({ "dnat": { "family": "ip", "addr": lookup(lower_half, pairs.collect()) } });
    rules.rule(
        "to_prerouting",
        vec![
            from_link(UPLINK),
            within("saddr", PROXY),
            within("daddr", ALIASES),
            dnat,
        ],
    );
}

/// Adds to `chain` the rules that decide on the proxy's flows. `remember` marks an accepted flow.
pub(super) fn admit(rules: &mut Rules, chain: &str, policy: &Policy<'_>, remember: &Value) {
    let Some(edge) = policy.spec.outside.ways.proxy else {
        return;
    };
    let targets = BTreeSet::from_iter(
        published::targets(policy.spec).map(|target| (target.guest.address, target.port)),
    );
    let targets = targets
        .into_iter()
        .map(|(guest, port)| concat(vec![text(guest), json!(port)]));
    rules.set(
        "published",
        &["ipv4_addr", "inet_service"],
        targets.collect(),
    );

    for (way, proxy_field, guest_field, port_field) in [
        ("original", "saddr", "daddr", "dport"),
        ("reply", "daddr", "saddr", "sport"),
    ] {
        let decision = &format!("proxy_{way}");
        let target = concat(vec![payload("ip", guest_field), payload("tcp", port_field)]);
        let mut rule = vec![
            outside::crosses(policy, Some(edge), way == "original"),
            matches(target, json!("@published")),
        ];
        if Some(edge) == policy.overlay {
            rule.push(matches(
                first_destination(),
                prefix(ALIASES.address(), ALIASES.length()),
            ));
        }
        rule.extend([remember.clone(), accept()]);
        rules.chain(decision);
        rules.rule(decision, rule);
        rules.rule(decision, vec![drop()]);
        rules.rule(
            chain,
            vec![within(proxy_field, PROXY), direction(way), goto(decision)],
        );
    }
}
