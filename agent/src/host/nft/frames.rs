//! Installs a device's ingress rules through netlink. Running `nft` would add ten milliseconds to
//! each container start.
//!
//! All devices of a namespace share one table, because `nft` gets slower with each table. A device
//! has one chain, which is replaced as a whole. The chain's name ends with a hash of its rules, so
//! a restarted agent can tell whether they are current.
//!
//! Numbers and structures are those of the kernel's `nfnetlink.h` and `nf_tables.h`. Of the
//! crates for this, `nftnl` needs two C libraries wherever Nube is built, and the licence of
//! `rustables` does not allow it here.

mod message;

use std::io;

use rtnetlink::packet_core::{NLMSG_ERROR, NetlinkBuffer};
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;
use sha2::{Digest, Sha256};

use super::Standing;
use super::standing::refusal;
use message::Batch;
/// `NFT_META_PROTOCOL` and `NFT_META_L4PROTO`.
const META_ETHERTYPE: u32 = 1;
const META_IP_PROTOCOL: u32 = 16;

/// The header from which an offset counts.
#[derive(Debug, Clone, Copy)]
pub enum Header {
    Link = 0,
    Network = 1,
    Transport = 2,
}

/// A condition on a frame.
#[derive(Debug, Clone)]
pub struct Question {
    subject: Subject,
    is_negated: bool,
    value: Vec<u8>,
}

#[derive(Debug, Clone, Copy)]
enum Subject {
    /// A `meta` key, by number.
    Meta(u32),
    /// Bytes at an offset from the start of a header.
    Bytes(Header, u32),
}

/// Matches the EtherType.
pub fn protocol(number: u16) -> Question {
    condition(Subject::Meta(META_ETHERTYPE), &number.to_be_bytes())
}

/// Matches the IP protocol number.
pub fn carries(number: u8) -> Question {
    condition(Subject::Meta(META_IP_PROTOCOL), &[number])
}

/// Matches up to 16 bytes at an offset.
pub fn holds(header: Header, offset: u32, bytes: &[u8]) -> Question {
    condition(Subject::Bytes(header, offset), bytes)
}

pub fn not(condition: Question) -> Question {
    Question {
        is_negated: !condition.is_negated,
        ..condition
    }
}

fn condition(subject: Subject, value: &[u8]) -> Question {
    Question {
        subject,
        is_negated: false,
        value: value.to_owned(),
    }
}

/// The rules of one device, in order. A frame that no rule accepts is dropped.
#[derive(Debug, Default)]
pub struct Frames {
    /// The encoded rules, one after the other.
    bytes: Vec<u8>,
    /// Where each rule is in `bytes`.
    rules: Vec<std::ops::Range<usize>>,
}

impl Frames {
    /// Accepts frames that meet all conditions.
    pub fn accept(&mut self, conditions: impl IntoIterator<Item = Question>) {
        self.rule(conditions, true, None);
    }

    /// Drops frames that meet all conditions, without counting them.
    pub fn ignore(&mut self, conditions: impl IntoIterator<Item = Question>) {
        self.rule(conditions, false, None);
    }

    /// Drops such frames and counts them. The reason is the comment that `nft` shows.
    pub fn refuse(&mut self, reason: &'static str, conditions: impl IntoIterator<Item = Question>) {
        self.rule(conditions, false, Some(reason));
    }

    fn rule(
        &mut self,
        conditions: impl IntoIterator<Item = Question>,
        is_accepted: bool,
        reason: Option<&str>,
    ) {
        let begin = self.bytes.len();
        message::rule(&mut self.bytes, conditions, is_accepted, reason);
        self.rules.push(begin..self.bytes.len());
    }

    /// Installs the rules on an existing device.
    pub fn put(&self, table: &str, device: &str, standing: &Standing) -> io::Result<()> {
        let digest: [u8; 32] = Sha256::digest(&self.bytes).into();
        let name = format!("{device}_{}", hex::encode(&digest[..4]));
        let before: Vec<&str> = chains(table, device, standing).collect();
        if before == [name.as_str()] {
            return Ok(());
        }
        let mut batch = Batch::begin(table);
        before.iter().for_each(|chain| batch.remove_chain(chain));
        batch.add_chain(&name, device);
        for rule in &self.rules {
            batch.add_rule(&name, &self.bytes[rule.clone()]);
        }
        send(&batch.end())
    }
}

/// Removes the rules of a deleted device. Since Linux 6.16 they are not deleted with it.
pub fn forget(table: &str, device: &str, standing: &Standing) -> io::Result<()> {
    let mut left = chains(table, device, standing).peekable();
    if left.peek().is_none() {
        return Ok(());
    }
    let mut batch = Batch::begin(table);
    left.for_each(|chain| batch.remove_chain(chain));
    send(&batch.end())
}

fn chains<'a>(
    table: &str,
    device: &'a str,
    standing: &'a Standing,
) -> impl Iterator<Item = &'a str> {
    let chains = standing.chains("netdev", table);
    let belongs_to_device = move |chain: &&str| {
        let rest = chain.strip_prefix(device);
        rest.is_some_and(|rest| rest.starts_with('_'))
    };
    chains.filter(belongs_to_device)
}

/// Applies a batch atomically, in the calling thread's namespace.
fn send(batch: &[u8]) -> io::Result<()> {
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.send(batch, 0)?;
    // Errors arrive first, and only the last message requests an acknowledgement.
    let (bytes, _) = socket.recv_from_full()?;
    let answer = NetlinkBuffer::new_checked(&bytes[..]).map_err(io::Error::other)?;
    match answer.payload() {
        _ if answer.message_type() != NLMSG_ERROR => {
            Err(io::Error::other("the packet filter gave no answer"))
        }
        // An acknowledgement is an error message with the code 0.
        [0, 0, 0, 0, ..] => Ok(()),
        refused => Err(refusal(refused)),
    }
}
