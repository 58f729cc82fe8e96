//! The map files in which the proxy looks up each request. `haproxy.cfg` and `login.cfg` read them.
//!
//! | File | Key | Value |
//! |---|---|---|
//! | `names.map` | the name | `COUNT+SCHEME+PROTOCOL+AFFINITY+LOGIN+SLEEP` |
//! | `targets.map` | `NAME/INDEX`, and with affinity `NAME/ALIAS` | `ALIAS+PORT+ALLOWED+WAKING+INDEX` |
//! | `clients.map` | `LIST:LENGTH:DIGITS` | `1` |
//!
//! `COUNT` is the number of the name's targets. `ALLOWED` and `WAKING` are lists of clients. The
//! module `visits` has two more maps.
//!
//! A list is `any`, or the start of keys in `clients.map`. Such a key holds a range as the first
//! hexadecimal digits of its addresses, after the number of digits that its family has.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;

use imbl::ordmap::DiffItem;
use nube_proto::v1::ServerProtocol;
use nube_types::net::IpPrefix;

use crate::network::published::{Site, Sites};

/// An entry refers only to those of earlier maps, so they are added in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Map {
    Clients,
    Targets,
    Names,
}

type Entries = BTreeMap<(Map, String), String>;

impl Map {
    fn file(self) -> &'static str {
        match self {
            Self::Clients => "clients.map",
            Self::Targets => "targets.map",
            Self::Names => "names.map",
        }
    }
}

/// Returns the ends of the keys that cover a range. A digit has four bits, so a range that ends
/// within one needs a key for each value of the remaining bits.
fn range_keys(range: IpPrefix) -> impl Iterator<Item = String> {
    let (bits, width): (u128, usize) = match range.address() {
        IpAddr::V4(address) => (address.to_bits().into(), 8),
        IpAddr::V6(address) => (address.to_bits(), 32),
    };
    let length = usize::from(range.length());
    let digits = length.div_ceil(4);
    let free_bits = digits * 4 - length;
    (0..1_u128 << free_bits).map(move |value| {
        let shifted = value.checked_shl(4 * (width - digits) as u32).unwrap_or(0);
        let address = format!("{:0width$X}", bits | shifted);
        format!("{width}:{}", &address[..digits])
    })
}

/// Adds a list of clients, and returns its name.
fn add_list(entries: &mut Entries, site_name: &str, ranges: &[IpPrefix]) -> String {
    let whole_families = ranges
        .iter()
        .filter(|range| range.length() == 0)
        .map(|range| range.address().is_ipv4());
    if std::collections::BTreeSet::from_iter(whole_families).len() == 2 {
        return "any".to_owned();
    }
    // The name follows from the contents, so a list is complete before a target refers to it.
    let contents = format!("{site_name} {ranges:?}");
    let list = blake3::hash(contents.as_bytes()).to_hex()[..24].to_owned();
    for key in ranges.iter().copied().flat_map(range_keys) {
        entries.insert((Map::Clients, format!("{list}:{key}")), "1".to_owned());
    }
    list
}

fn entries(name: &str, site: &Site) -> Entries {
    let mut entries = Entries::new();
    let mut count = 0;
    for backend in site
        .backends
        .iter()
        .filter(|backend| backend.takes_requests)
    {
        let allowed = add_list(&mut entries, name, &backend.allowed);
        let waking = backend.waking.as_ref().map_or("any".to_owned(), |ranges| {
            add_list(&mut entries, name, ranges)
        });
        let target = format!(
            "{}+{}+{allowed}+{waking}+{count}",
            backend.alias.ip(),
            backend.alias.port()
        );
        if site.options.has_affinity {
            let key = format!("{name}/{}", backend.alias.ip());
            entries.insert((Map::Targets, key), target.clone());
        }
        entries.insert((Map::Targets, format!("{name}/{count}")), target);
        count += 1;
    }
    let scheme = if site.is_secure { "https" } else { "http" };
    let options = site.options;
    let protocol = match options.protocol {
        ServerProtocol::Unspecified | ServerProtocol::Http => "http",
        ServerProtocol::Https => "https",
        ServerProtocol::Http2 => "http2",
    };
    let affinity = if options.has_affinity {
        "sticky"
    } else {
        "any"
    };
    let login = options
        .login
        .map_or("public".to_owned(), |id| format!("{id:x}"));
    let sleep = if site.is_awake { "awake" } else { "unknown" };
    let value = format!("{count}+{scheme}+{protocol}+{affinity}+{login}+{sleep}");
    entries.insert((Map::Names, name.to_owned()), value);
    entries
}

/// Writes the files from which a new process starts. Nothing else reads them, so they are not synced.
pub fn write(directory: &Path, sites: &Sites) -> io::Result<()> {
    let mut files =
        BTreeMap::from([Map::Clients, Map::Targets, Map::Names].map(|map| (map, String::new())));
    for ((map, key), value) in sites.iter().flat_map(|(name, site)| entries(name, site)) {
        *files.entry(map).or_default() += &format!("{key} {value}\n");
    }
    files
        .into_iter()
        .try_for_each(|(map, text)| std::fs::write(directory.join(map.file()), text))
}

/// Returns each site that differs, with its old and its new version.
pub fn changed_sites<'a>(
    before: &'a Sites,
    after: &'a Sites,
) -> impl Iterator<Item = (&'a str, Option<&'a Site>, Option<&'a Site>)> {
    before.diff(after).map(|item| match item {
        DiffItem::Add(name, new) => (name.as_str(), None, Some(&**new)),
        DiffItem::Update {
            old: (_, old),
            new: (name, new),
        } => (name.as_str(), Some(&**old), Some(&**new)),
        DiffItem::Remove(name, old) => (name.as_str(), Some(&**old), None),
    })
}

/// Returns the commands that bring the maps up to date. After each of them, every request still
/// finds a target of its name.
pub fn changes(before: &Sites, after: &Sites) -> Vec<String> {
    let mut commands = Vec::new();
    for (name, old, new) in changed_sites(before, after) {
        let [old, new] =
            [old, new].map(|site| site.map(|site| entries(name, site)).unwrap_or_default());
        for (entry @ (map, key), value) in &new {
            let verb = match old.get(entry) {
                None => "add",
                Some(old_value) if old_value != value => "set",
                Some(_) => continue,
            };
            commands.push(format!("{verb} map {} {key} {value}", map.file()));
        }
        let obsolete = old.keys().rev().filter(|entry| !new.contains_key(*entry));
        commands.extend(obsolete.map(|(map, key)| format!("del map {} {key}", map.file())));
    }
    commands
}

#[cfg(test)]
mod test {
    use std::sync::Arc;

    use super::*;
    use crate::network::published::Backend;

    #[test]
    fn the_keys_of_a_range_cover_exactly_its_addresses() {
        let keys =
            |text: &str| Vec::from_iter(range_keys(text.parse().expect("a range"))).join(" ");
        assert_eq!(keys("0.0.0.0/0"), "8:");
        assert_eq!(keys("::/0"), "32:");
        assert_eq!(keys("192.0.2.7/32"), "8:C0000207");
        assert_eq!(
            keys("192.0.2.4/30"),
            "8:C0000204 8:C0000205 8:C0000206 8:C0000207"
        );
        assert_eq!(keys("10.2.0.0/15"), "8:0A02 8:0A03");
        assert_eq!(keys("2001:db8::/32"), "32:20010DB8");
    }

    fn sites(aliases: &[&str]) -> Sites {
        let backend = |alias: &&str| Backend {
            alias: alias.parse().expect("an address"),
            takes_requests: true,
            allowed: ["0.0.0.0/0", "::/0"]
                .map(|range| range.parse().expect("a range"))
                .into(),
            waking: None,
        };
        let site = Site {
            backends: aliases.iter().map(backend).collect(),
            ..Site::default()
        };
        Sites::unit("a.test".to_owned(), Arc::new(site))
    }

    #[test]
    fn a_target_exists_for_as_long_as_its_name_counts_it() {
        let one = sites(&["240.0.0.2:80"]);
        let two = sites(&["240.0.0.1:80", "240.0.0.2:80"]);
        assert_eq!(
            changes(&one, &two),
            [
                "set map targets.map a.test/0 240.0.0.1+80+any+any+0",
                "add map targets.map a.test/1 240.0.0.2+80+any+any+1",
                "set map names.map a.test 2+http+http+any+public+unknown",
            ]
        );
        assert_eq!(
            changes(&two, &one),
            [
                "set map targets.map a.test/0 240.0.0.2+80+any+any+0",
                "set map names.map a.test 1+http+http+any+public+unknown",
                "del map targets.map a.test/1",
            ]
        );
    }
}
