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
/// `NF_NETDEV_INGRESS`.
const INGRESS_HOOK: u32 = 0;

// These are the types of attributes, named as in `nf_tables.h` but without `NFTA_`.
const TABLE_NAME: u16 = 1;
const CHAIN_TABLE: u16 = 1;
const CHAIN_NAME: u16 = 3;
const CHAIN_HOOK: u16 = 4;
const CHAIN_POLICY: u16 = 5;
const CHAIN_TYPE: u16 = 7;
const HOOK_HOOKNUM: u16 = 1;
const HOOK_PRIORITY: u16 = 2;
const HOOK_DEV: u16 = 3;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const RULE_USERDATA: u16 = 7;
const LIST_ELEM: u16 = 1;
const EXPR_NAME: u16 = 1;
const EXPR_DATA: u16 = 2;
const IMMEDIATE_DREG: u16 = 1;
const IMMEDIATE_DATA: u16 = 2;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const META_DREG: u16 = 1;
const META_KEY: u16 = 2;
const PAYLOAD_DREG: u16 = 1;
const PAYLOAD_BASE: u16 = 2;
const PAYLOAD_OFFSET: u16 = 3;
const PAYLOAD_LEN: u16 = 4;
const CMP_SREG: u16 = 1;
const CMP_OP: u16 = 2;
const CMP_DATA: u16 = 3;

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
        batch.message(NEW_TABLE, REQUEST | CREATE, |to| {
            text(to, TABLE_NAME, table)
        });
        batch
    }

    /// Also removes its rules.
    pub fn remove_chain(&mut self, name: &str) {
        let table = self.table;
        self.message(REMOVE_CHAIN, REQUEST, |to| {
            text(to, CHAIN_TABLE, table);
            text(to, CHAIN_NAME, name);
        });
    }

    /// Adds a chain on a device's ingress hook, with policy drop.
    pub fn add_chain(&mut self, name: &str, device: &str) {
        let table = self.table;
        self.message(NEW_CHAIN, REQUEST | CREATE, |to| {
            text(to, CHAIN_TABLE, table);
            text(to, CHAIN_NAME, name);
            nest(to, CHAIN_HOOK, |hook| {
                number(hook, HOOK_HOOKNUM, INGRESS_HOOK);
                number(hook, HOOK_PRIORITY, PRIORITY.cast_unsigned());
                text(hook, HOOK_DEV, device);
            });
            number(to, CHAIN_POLICY, DROP);
            text(to, CHAIN_TYPE, "filter");
        });
    }

    /// Appends a rule. `content` comes from [`rule`].
    pub fn add_rule(&mut self, chain: &str, content: &[u8]) {
        let table = self.table;
        self.message(NEW_RULE, REQUEST | CREATE | APPEND, |to| {
            text(to, RULE_TABLE, table);
            text(to, RULE_CHAIN, chain);
            to.extend_from_slice(content);
        });
    }

    /// Finishes the batch, and requests one acknowledgement.
    pub fn end(mut self) -> Vec<u8> {
        // The flags are bytes 6 and 7 of the last message's header.
        let flags = &mut self.bytes[self.last + 6..self.last + 8];
        let with_acknowledgement = u16::from_ne_bytes([flags[0], flags[1]]) | ANSWER;
        flags.copy_from_slice(&with_acknowledgement.to_ne_bytes());
        self.message(END, REQUEST, |_| {});
        self.bytes
    }

    /// Appends a message, whose attributes `fill` writes.
    fn message(&mut self, kind: u16, flags: u16, fill: impl FnOnce(&mut Vec<u8>)) {
        let begin = self.bytes.len();
        self.bytes.extend([0; HEADER_BYTES]);
        let is_delimiter = matches!(kind, BEGIN | END);
        let (family, subsystem) = if is_delimiter {
            (0, SUBSYSTEM)
        } else {
            (FAMILY_NETDEV, 0)
        };
        self.bytes.extend([family, 0]);
        self.bytes.extend(subsystem.to_be_bytes());
        fill(&mut self.bytes);
        // The header starts with the length, the type and the flags.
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
    conditions: impl IntoIterator<Item = Question>,
    is_accepted: bool,
    reason: Option<&str>,
) {
    nest(to, RULE_EXPRESSIONS, |to| {
        for condition in conditions {
            comparison(to, &condition);
        }
        if reason.is_some() {
            expression(to, "counter", |_| {});
        }
        expression(to, "immediate", |to| {
            number(to, IMMEDIATE_DREG, VERDICT_REGISTER);
            nest(to, IMMEDIATE_DATA, |to| {
                let verdict = if is_accepted { ACCEPT } else { DROP };
                nest(to, DATA_VERDICT, |to| number(to, VERDICT_CODE, verdict));
            });
        });
    });
    if let Some(reason) = reason {
        // A comment in `nft`'s format: type, length and NUL-terminated text.
        let length = u8::try_from(reason.len() + 1).unwrap_or(u8::MAX);
        let comment = [&[0, length], reason.as_bytes(), &[0]].concat();
        attribute(to, RULE_USERDATA, &comment);
    }
}

/// Loads a value and compares it.
fn comparison(to: &mut Vec<u8>, condition: &Question) {
    match condition.subject {
        Subject::Meta(key) => expression(to, "meta", |to| {
            number(to, META_DREG, VALUE_REGISTER);
            number(to, META_KEY, key);
        }),
        Subject::Bytes(header, offset) => expression(to, "payload", |to| {
            let length = u32::try_from(condition.value.len()).unwrap_or(u32::MAX);
            number(to, PAYLOAD_DREG, VALUE_REGISTER);
            number(to, PAYLOAD_BASE, header as u32);
            number(to, PAYLOAD_OFFSET, offset);
            number(to, PAYLOAD_LEN, length);
        }),
    }
    expression(to, "cmp", |to| {
        number(to, CMP_SREG, VALUE_REGISTER);
        // The operator 0 is "equal", and 1 is "not equal".
        number(to, CMP_OP, condition.is_negated.into());
        nest(to, CMP_DATA, |to| {
            attribute(to, DATA_VALUE, &condition.value)
        });
    });
}

fn expression(to: &mut Vec<u8>, name: &str, fill: impl FnOnce(&mut Vec<u8>)) {
    nest(to, LIST_ELEM, |to| {
        text(to, EXPR_NAME, name);
        nest(to, EXPR_DATA, fill);
    });
}

/// Appends an attribute that contains those that `fill` writes, and then corrects its length.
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
    // The length includes its own two bytes and the two of the type.
    let length = u16::try_from(4 + value.len()).unwrap_or(u16::MAX);
    to.extend(length.to_ne_bytes());
    to.extend(kind.to_ne_bytes());
    to.extend_from_slice(value);
    // Attributes are aligned to four bytes.
    to.resize(to.len().next_multiple_of(4), 0);
}
