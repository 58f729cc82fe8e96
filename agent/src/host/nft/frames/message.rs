//! Encodes nftables batches as netlink messages with nested attributes.

use super::{Question, Subject};

const FAMILY_NETDEV: u8 = 5;
/// `NFNL_SUBSYS_NFTABLES`, the upper byte of message types.
const SUBSYSTEM: u16 = 10;
const BEGIN: u16 = 0x10;
const END: u16 = 0x11;
const NEW_TABLE: u16 = SUBSYSTEM << 8;
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
const REMOVE_CHAIN: u16 = SUBSYSTEM << 8 | 5;
const NEW_RULE: u16 = SUBSYSTEM << 8 | 6;

const REQUEST: u16 = 1;
const ANSWER: u16 = 4;
const CREATE: u16 = 0x400;
const APPEND: u16 = 0x800;
const HEADER_BYTES: usize = 16;

const NESTED: u16 = 0x8000;
/// The priority that `nft` calls `raw`, before other filters.
const PRIORITY: i32 = -300;
const DROP: u32 = 0;
const ACCEPT: u32 = 1;
/// Registers for the loaded value and for the verdict.
const VALUE_REGISTER: u32 = 1;
const VERDICT_REGISTER: u32 = 0;

/// An atomic set of changes to one table.
pub struct Batch<'a> {
    table: &'a str,
    bytes: Vec<u8>,
    /// Offset of the last message.
    last: usize,
}

impl<'a> Batch<'a> {
    /// Creates the table unless it exists.
    pub fn begin(table: &'a str) -> Self {
        let mut batch = Self {
            table,
            bytes: Vec::new(),
            last: 0,
        };
        batch.message(BEGIN, REQUEST, |_| {});
        batch.message(NEW_TABLE, REQUEST | CREATE, |to| text(to, 1, table));
        batch
    }

    /// Also removes its rules.
    pub fn remove_chain(&mut self, name: &str) {
        let table = self.table;
        self.message(REMOVE_CHAIN, REQUEST, |to| {
            text(to, 1, table);
            text(to, 3, name);
        });
    }

    /// Adds a chain on a device's ingress hook, with policy drop.
    pub fn add_chain(&mut self, name: &str, device: &str) {
        let table = self.table;
        self.message(NEW_CHAIN, REQUEST | CREATE, |to| {
            text(to, 1, table);
            text(to, 3, name);
            nest(to, 4, |hook| {
                number(hook, 1, 0);
                number(hook, 2, PRIORITY.cast_unsigned());
                text(hook, 3, device);
            });
            number(to, 5, DROP);
            text(to, 7, "filter");
        });
    }

    /// Appends a rule. `content` comes from [`rule`].
    pub fn add_rule(&mut self, chain: &str, content: &[u8]) {
        let table = self.table;
        self.message(NEW_RULE, REQUEST | CREATE | APPEND, |to| {
            text(to, 1, table);
            text(to, 2, chain);
            to.extend_from_slice(content);
        });
    }

    /// Finishes the batch, and requests one acknowledgement.
    pub fn end(mut self) -> Vec<u8> {
        let flags = &mut self.bytes[self.last + 6..self.last + 8];
        let asking = u16::from_ne_bytes([flags[0], flags[1]]) | ANSWER;
        flags.copy_from_slice(&asking.to_ne_bytes());
        self.message(END, REQUEST, |_| {});
        self.bytes
    }

    fn message(&mut self, kind: u16, flags: u16, fill: impl FnOnce(&mut Vec<u8>)) {
        let begin = self.bytes.len();
        self.bytes.extend([0; HEADER_BYTES]);
        let is_limit = matches!(kind, BEGIN | END);
        let (family, subsystem) = if is_limit {
            (0, SUBSYSTEM)
        } else {
            (FAMILY_NETDEV, 0)
        };
        self.bytes.extend([family, 0]);
        self.bytes.extend(subsystem.to_be_bytes());
        fill(&mut self.bytes);
        let length = u32::try_from(self.bytes.len() - begin).unwrap_or(u32::MAX);
        self.bytes[begin..begin + 4].copy_from_slice(&length.to_ne_bytes());
        self.bytes[begin + 4..begin + 6].copy_from_slice(&kind.to_ne_bytes());
        self.bytes[begin + 6..begin + 8].copy_from_slice(&flags.to_ne_bytes());
        self.last = begin;
    }
}

/// Encodes the parts of a rule that do not depend on its chain.
pub fn rule(
    to: &mut Vec<u8>,
    questions: impl IntoIterator<Item = Question>,
    is_accepted: bool,
    reason: Option<&str>,
) {
    nest(to, 4, |to| {
        questions.into_iter().for_each(|query| question(to, &query));
        if reason.is_some() {
            expression(to, "counter", |_| {});
        }
        expression(to, "immediate", |to| {
            number(to, 1, VERDICT_REGISTER);
            nest(to, 2, |to| {
                let verdict = if is_accepted { ACCEPT } else { DROP };
                nest(to, 2, |to| number(to, 1, verdict));
            });
        });
    });
    if let Some(reason) = reason {
        // A comment in `nft`'s format: type, length and NUL-terminated text.
        let length = u8::try_from(reason.len() + 1).unwrap_or(u8::MAX);
        let comment = [&[0, length], reason.as_bytes(), &[0]].concat();
        attribute(to, 7, &comment);
    }
}

/// Loads a value and compares it.
fn question(to: &mut Vec<u8>, question: &Question) {
    match question.subject {
        Subject::Meta(key) => expression(to, "meta", |to| {
            number(to, 1, VALUE_REGISTER);
            number(to, 2, key);
        }),
        Subject::Bytes(header, offset) => expression(to, "payload", |to| {
            number(to, 1, VALUE_REGISTER);
            number(to, 2, header as u32);
            number(to, 3, offset);
            number(
                to,
                4,
                u32::try_from(question.value.len()).unwrap_or(u32::MAX),
            );
        }),
    }
    expression(to, "cmp", |to| {
        number(to, 1, VALUE_REGISTER);
        number(to, 2, question.is_negated.into());
        nest(to, 3, |to| attribute(to, 1, &question.value));
    });
}

fn expression(to: &mut Vec<u8>, name: &str, fill: impl FnOnce(&mut Vec<u8>)) {
    nest(to, 1, |to| {
        text(to, 1, name);
        nest(to, 2, fill);
    });
}

fn nest(to: &mut Vec<u8>, kind: u16, fill: impl FnOnce(&mut Vec<u8>)) {
    let begin = to.len();
    attribute(to, kind | NESTED, &[]);
    fill(to);
    let length = u16::try_from(to.len() - begin).unwrap_or(u16::MAX);
    to[begin..begin + 2].copy_from_slice(&length.to_ne_bytes());
}

fn number(to: &mut Vec<u8>, kind: u16, value: u32) {
    attribute(to, kind, &value.to_be_bytes());
}

fn text(to: &mut Vec<u8>, kind: u16, value: &str) {
    attribute(to, kind, &[value.as_bytes(), &[0]].concat());
}

fn attribute(to: &mut Vec<u8>, kind: u16, value: &[u8]) {
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    to.extend(length.to_ne_bytes());
    to.extend(kind.to_ne_bytes());
    to.extend_from_slice(value);
    // Attributes are aligned to four bytes.
    to.resize(to.len().next_multiple_of(4), 0);
}
