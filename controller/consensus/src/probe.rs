//! Fuzzing entry points for every parser in this crate. Each accepts any bytes and panics only on a
//! bug. Used by `tests/fuzz`.

use raft::eraftpb::{Entry, Message, MessageType};

use crate::storage::{snapshot, superblock, wal};
use crate::{MembershipChange, PeerHello, wire};

/// Reads one record of the log, and the header of a segment.
pub fn log_record(bytes: &[u8]) {
    wal::probe_record(bytes);
    wal::probe_segment(bytes);
}

/// Reads the header of a snapshot, and one copy of the superblock.
pub fn headers(bytes: &[u8]) {
    snapshot::probe(bytes);
    superblock::probe(bytes);
}

/// Reads a handshake between members, and a raft message with its entries.
pub fn peer_bytes(bytes: &[u8]) {
    if let Ok(hello) = PeerHello::decode(bytes) {
        assert_eq!(hello.encode(), bytes);
    }
    if let Some(message) = wire::decode(bytes) {
        let again = wire::decode(&wire::encode(&message));
        assert_eq!(again, Some(message));
    }
    let _ = wire::snapshot_meta(bytes, 1, 2);
    let _ = wire::decode_change(bytes);
}

/// Valid inputs for a fuzzer to start from: log records, a snapshot file, and peer
/// messages.
pub fn samples() -> (Vec<Vec<u8>>, Vec<u8>, Vec<Vec<u8>>) {
    let hello = PeerHello {
        cluster_id: [7; 16],
        from: 1,
        to: 2,
        incarnation: 3,
    };
    let message = |kind: MessageType| {
        let mut message = Message {
            from: 1,
            to: 2,
            term: 4,
            index: 9,
            commit: 8,
            context: vec![1; 8],
            ..Message::default()
        };
        message.set_msg_type(kind);
        message.set_entries(vec![Entry {
            term: 4,
            index: 10,
            data: b"an entry".to_vec(),
            ..Entry::default()
        }]);
        message.mut_snapshot().mut_metadata().index = 9;
        wire::encode(&message).to_vec()
    };
    let peer_messages = vec![
        hello.encode().to_vec(),
        message(MessageType::MsgAppend),
        message(MessageType::MsgSnapshot),
        message(MessageType::MsgRequestPreVote),
        wire::encode_change(MembershipChange::Promote(4)),
    ];
    let snapshot = snapshot::sample(b"a body");
    (wal::record_samples(), snapshot, peer_messages)
}
