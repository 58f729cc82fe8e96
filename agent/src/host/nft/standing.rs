//! Lists the installed nftables chains through netlink. `nft` would take ten milliseconds, plus
//! half a millisecond per table, several times for each instance start.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use rtnetlink::packet_core::{
    NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NLMSG_DONE, NLMSG_ERROR, NetlinkBuffer,
    NlasIterator,
};
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use super::{MARK_PREFIX, Table};

// From `nfnetlink.h` and `nf_tables.h`.
const GET_CHAIN: u16 = 10 << 8 | 4;
const CHAIN_TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
/// Counts a chain's rules, and the jumps to it.
const CHAIN_USE: u16 = 6;
const NETLINK_HEADER_BYTES: usize = 16;
/// `struct nfgenmsg`; its first byte is the family.
const FAMILY_BYTES: usize = 4;
/// A dump is repeated if another process changes the rules during it.
const TRIES: usize = 100;
const FAMILIES: [(u8, &str); 6] = [
    (1, "inet"),
    (2, "ip"),
    (3, "arp"),
    (5, "netdev"),
    (7, "bridge"),
    (10, "ip6"),
];

/// The chains of all tables in a namespace, by family and table name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Standing(BTreeMap<(String, String), BTreeSet<String>>);

impl Standing {
    /// Reads the calling thread's namespace. Tables are found through their chains, and each of
    /// ours has at least one.
    pub fn read() -> io::Result<Self> {
        for _ in 0..TRIES {
            if let Some(standing) = Self::try_read()? {
                return Ok(standing);
            }
        }
        Err(io::Error::other(
            "the packet filter's rules change all the time",
        ))
    }

    /// Returns `None` when the list changed meanwhile: parts of it may be missing.
    fn try_read() -> io::Result<Option<Self>> {
        let mut request = [0; NETLINK_HEADER_BYTES + FAMILY_BYTES];
        let length = request.len();
        let mut header = NetlinkBuffer::new(&mut request[..]);
        header.set_length(u32::try_from(length).map_err(io::Error::other)?);
        header.set_message_type(GET_CHAIN);
        header.set_flags(NLM_F_REQUEST | NLM_F_DUMP);
        let mut socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        socket.send(&request, 0)?;
        let mut standing = Self::default();
        let mut is_whole = true;
        loop {
            let (bytes, _) = socket.recv_from_full()?;
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let message = NetlinkBuffer::new_checked(rest).map_err(io::Error::other)?;
                is_whole &= message.flags() & NLM_F_DUMP_INTR == 0;
                match message.message_type() {
                    NLMSG_DONE => return Ok(is_whole.then_some(standing)),
                    NLMSG_ERROR => return Err(refusal(message.payload())),
                    _ => standing.add_chain(message.payload())?,
                }
                // Messages are aligned to four bytes.
                let length = (message.length() as usize).next_multiple_of(4);
                rest = rest.get(length..).unwrap_or_default();
            }
        }
    }

    /// Adds the chain that one message of the dump describes.
    fn add_chain(&mut self, chain: &[u8]) -> io::Result<()> {
        let family = chain.first().copied().unwrap_or_default();
        let family = FAMILIES.iter().find(|(number, _)| *number == family);
        let mut table = None;
        let mut name = None;
        let mut is_empty = false;
        for attribute in NlasIterator::new(chain.get(FAMILY_BYTES..).unwrap_or_default()) {
            let attribute = attribute.map_err(io::Error::other)?;
            let text = || {
                let text = String::from_utf8_lossy(attribute.value());
                text.trim_end_matches('\0').to_owned()
            };
            match attribute.kind() {
                CHAIN_TABLE => table = Some(text()),
                CHAIN_NAME => name = Some(text()),
                CHAIN_USE => is_empty = attribute.value() == [0; 4],
                _ => {}
            }
        }
        if let (Some((_, family)), Some(table), Some(name)) = (family, table, name) {
            let chains = self.0.entry(((*family).to_owned(), table));
            // A mark without its rule shows that the table was flushed, so it does not count.
            let is_flushed = is_empty && name.starts_with(MARK_PREFIX);
            chains.or_default().extend((!is_flushed).then_some(name));
        }
        Ok(())
    }

    /// Whether such a table exists, whatever is in it.
    pub fn has(&self, family: &str, name: &str) -> bool {
        self.0.contains_key(&(family.to_owned(), name.to_owned()))
    }

    /// Names of the tables of a family.
    pub fn names<'a>(&'a self, family: &'a str) -> impl Iterator<Item = &'a str> {
        let is_in_family = move |(table_family, _): &&(String, String)| table_family == family;
        self.0
            .keys()
            .filter(is_in_family)
            .map(|(_, name)| name.as_str())
    }

    /// Names of the chains of a table.
    pub fn chains<'a>(&'a self, family: &str, table: &str) -> impl Iterator<Item = &'a str> {
        let chains = self.0.get(&(family.to_owned(), table.to_owned()));
        chains.into_iter().flatten().map(String::as_str)
    }

    /// Whether the table is installed with this content.
    pub(super) fn is(&self, table: &Table) -> bool {
        // An extended table keeps its old hash for a while, although that content is gone.
        let chains = self.chains(table.family, &table.name);
        let hash_count = chains
            .filter(|chain| chain.starts_with(MARK_PREFIX))
            .count();
        hash_count == 1 && table.marks.iter().all(|mark| self.has_chain(table, mark))
    }

    pub(super) fn has_chain(&self, table: &Table, name: &str) -> bool {
        self.chains(table.family, &table.name)
            .any(|chain| chain == name)
    }
}

/// Decodes a netlink error, which starts with a negative error number.
pub(super) fn refusal(payload: &[u8]) -> io::Error {
    let number = payload.first_chunk().map(|four| i32::from_ne_bytes(*four));
    io::Error::from_raw_os_error(-number.unwrap_or(-libc::EPROTO))
}

#[cfg(test)]
mod test {
    use rustix::thread::{UnshareFlags, unshare_unsafe};

    use super::super::{Rules, no_table, replace};
    use super::*;
    use crate::host::nft;

    #[test]
    #[ignore = "tests/run"]
    fn installed_tables_are_read_from_the_kernel() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        // The thread's network namespace is destroyed when it exits.
        let look = std::thread::spawn(|| {
            // SAFETY: only the network namespace of this thread changes.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.expect("a namespace");
            assert_eq!(Standing::read().expect("read"), Standing::default());
            // More than fits in one netlink reply.
            let table = |number: u32| {
                let mut rules = Rules::replacing("inet", &format!("table_{number}"));
                (0..40).for_each(|chain| rules.chain(&format!("chain_{chain}")));
                rules.finish()
            };
            let tables: Vec<Table> = (0..40).map(table).collect();
            assert_eq!(replace(&Standing::default(), &tables).expect("made"), 40);
            let standing = Standing::read().expect("read");
            assert!(tables.iter().all(|table| standing.is(table)));
            assert_eq!(standing.names("inet").count(), 40);
            assert!(!standing.has("ip", "table_1") && !standing.has("inet", "table_40"));
            nft::apply(&no_table("inet", "table_7")).expect("removed");
            let standing = Standing::read().expect("read");
            assert_eq!(replace(&standing, &tables).expect("made"), 1);
            let table = serde_json::json!({ "table": { "family": "inet", "name": "table_8" } });
            nft::apply(&serde_json::json!({ "nftables": [{ "flush": table }] })).expect("flushed");
            let standing = Standing::read().expect("read");
            assert_eq!(replace(&standing, &tables).expect("made"), 1);
            let mut extension = Rules::extending("inet", "table_9");
            extension.chain("further");
            let extension = serde_json::json!({ "nftables": extension.finish().commands() });
            nft::apply(&extension).expect("extended");
            let standing = Standing::read().expect("read");
            assert_eq!(replace(&standing, &tables).expect("made"), 1);
        });
        look.join().expect("as it should");
    }
}
