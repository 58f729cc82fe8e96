//! Encodes and decodes raft's messages. This is the only place that uses the protobuf codec.
//!
//! With the prost codec of raft only `write_to_bytes` and `merge_from_bytes` work. The streaming
//! calls of the same trait panic.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};

use crate::entry::{MembershipChange, SnapshotMeta};

pub(crate) fn encode(message: &Message) -> Bytes {
    Bytes::from(
        message
            .write_to_bytes()
            .expect("prost encodes any value into a growing buffer"),
    )
}

/// Returns `None` for undecodable bytes, and for messages and entries of a kind that this version
/// of raft does not know: raft would panic on those.
pub(crate) fn decode(bytes: &[u8]) -> Option<Message> {
    let mut message = Message::default();
    message.merge_from_bytes(bytes).ok()?;
    let known_entry = |entry: &Entry| EntryType::from_i32(entry.entry_type).is_some();
    let is_known = MessageType::from_i32(message.msg_type).is_some()
        && message.entries.iter().all(known_entry);
    is_known.then_some(message)
}

/// The position of the snapshot that a preamble announces. `None` if it is not from `from` to `to`.
pub(crate) fn snapshot_meta(preamble: &[u8], from: u64, to: u64) -> Option<SnapshotMeta> {
    let message = decode(preamble)?;
    let fits = message.get_msg_type() == MessageType::MsgSnapshot
        && message.from == from
        && message.to == to
        && message.get_snapshot().get_metadata().index > 0;
    fits.then(|| SnapshotMeta::from_raft(message.get_snapshot().get_metadata()))
}

pub(crate) fn encode_change(change: MembershipChange) -> Vec<u8> {
    let mut raw = ConfChange {
        node_id: change.subject(),
        ..ConfChange::default()
    };
    raw.set_change_type(match change {
        MembershipChange::AddLearner(_) => ConfChangeType::AddLearnerNode,
        MembershipChange::Promote(_) => ConfChangeType::AddNode,
        MembershipChange::Remove(_) => ConfChangeType::RemoveNode,
    });
    raw.write_to_bytes()
        .expect("prost encodes any value into a growing buffer")
}

pub(crate) fn decode_change(bytes: &[u8]) -> Option<ConfChange> {
    let mut change = ConfChange::default();
    change.merge_from_bytes(bytes).ok()?;
    ConfChangeType::from_i32(change.change_type)?;
    Some(change)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn unknown_message_and_entry_types_are_rejected() {
        let message = Message {
            from: 1,
            ..Message::default()
        };
        assert_eq!(decode(&encode(&message)), Some(message.clone()));
        let unknown_kind = Message {
            msg_type: 99,
            ..message.clone()
        };
        assert_eq!(decode(&encode(&unknown_kind)), None);
        let entry = Entry {
            entry_type: 99,
            ..Entry::default()
        };
        let unknown_entry = Message {
            entries: vec![entry],
            ..message
        };
        assert_eq!(decode(&encode(&unknown_entry)), None);
        assert_eq!(snapshot_meta(&encode(&unknown_kind), 1, 0), None);
    }
}
