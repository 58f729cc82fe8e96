//! Handles raft's `Ready` in steps: send, append, advance, commit, confirm reads.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{ReadState, Ready};

use super::proposals::Fate;
use super::{Committed, Core, Outgoing, Persist};
use crate::entry::{HardState, LogEntry, SnapshotMeta};
use crate::error::ProposeError;
use crate::storage::PersistBatch;
use crate::wire;

/// Readies handled in one drain. Without a limit a long replay or a fast disk could keep ticks and
/// messages waiting.
const READIES_MAX: usize = 8;

/// Takes the messages that must wait until `batch` is durable.
///
/// An append that only announced a commit gets no reply, which saves two of a write's eight
/// messages. If the leader needed the reply, its next heartbeat repeats the append, and that one
/// commits nothing.
fn replies(ready: &mut Ready, batch: &PersistBatch) -> Vec<Message> {
    let mut replies = ready.take_persisted_messages();
    if batch.hard_state.is_some() && !batch.must_sync {
        replies
            .retain(|reply| reply.reject || reply.get_msg_type() != MessageType::MsgAppendResponse);
    }
    replies
}

/// Such a reply promises nothing about the log, so it does not wait for the disk. Otherwise a second
/// of another program's writes on the followers' disks would depose the leader.
fn is_heartbeat_reply(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeatResponse
}

impl Core {
    pub(super) fn take_readies(&mut self) {
        for _ in 0..READIES_MAX {
            if !self.raw.has_ready() {
                return;
            }
            let mut ready = self.raw.ready();
            let number = ready.number();
            if self.commits_a_change(&ready) {
                self.change_batch = number;
            }
            let messages = self.encode_all(ready.take_messages());
            self.append(&mut ready, messages);
            let committed = ready.take_committed_entries();
            let confirmed = ready.take_read_states();
            // From here on raft may be called again.
            self.raw.advance_append_async(ready);
            self.acknowledge_if_empty(number);
            self.commit(committed);
            self.confirm(confirmed);
        }
    }

    /// Whether this Ready is the first to commit a membership change. Other members learn of the
    /// commit only once it is durable here. A removed member exits when it learns of it, and a
    /// leader that crashed and lost the commit would still need its vote: in a cluster of two,
    /// forever.
    fn commits_a_change(&self, ready: &Ready) -> bool {
        let change = self.raw.raft.pending_conf_index;
        let before = self.raw.store().hard_state().commit;
        let now = ready.hs().map_or(before, |state| state.commit);
        before < change && change <= now
    }

    fn encode_all(&mut self, messages: Vec<Message>) -> Vec<Outgoing> {
        messages
            .into_iter()
            .map(|message| self.encode(&message))
            .collect()
    }

    fn encode(&mut self, message: &Message) -> Outgoing {
        let snapshot = (message.get_msg_type() == MessageType::MsgSnapshot)
            .then(|| SnapshotMeta::from_raft(message.get_snapshot().get_metadata()));
        if let Some(meta) = &snapshot {
            self.peers.transfer_began(message.to, meta.index, self.now);
        }
        Outgoing {
            to: message.to,
            bytes: wire::encode(message),
            snapshot,
        }
    }

    /// Passes new entries to the log view, where raft reads them at once, and to the disk. Messages
    /// that depend on the write are sent after it, all others now.
    fn append(&mut self, ready: &mut Ready, mut messages: Vec<Outgoing>) {
        let mut batch = PersistBatch {
            number: ready.number(),
            must_sync: ready.must_sync() || ready.number() == self.change_batch,
            ..PersistBatch::default()
        };
        if !ready.snapshot().is_empty() {
            let meta = SnapshotMeta::from_raft(ready.snapshot().get_metadata());
            self.raw.mut_store().install(&meta);
            self.installing = Some((batch.number, meta.clone()));
            batch.snapshot = Some(meta);
        }
        let entries = ready.take_entries();
        self.raw.mut_store().append(&entries);
        batch.entries = entries.into_iter().map(LogEntry::from_raft).collect();
        if let Some(hard_state) = ready.hs().map(HardState::from_raft) {
            self.raw.mut_store().set_hard_state(hard_state);
            batch.hard_state = Some(hard_state);
        }
        if batch.snapshot.is_some() || !batch.entries.is_empty() {
            self.data_batch = batch.number;
        }
        if self.durable_batch >= self.change_batch {
            self.out.messages.append(&mut messages);
        }
        let (heartbeat_replies, resting) = replies(ready, &batch)
            .into_iter()
            .partition(is_heartbeat_reply);
        let heartbeat_replies = self.encode_all(heartbeat_replies);
        self.out.messages.extend(heartbeat_replies);
        messages.extend(self.encode_all(resting));
        self.out.persist.push(Persist { batch, messages });
    }

    /// An empty batch with nothing before it is durable already. An idle leader makes ten of them a
    /// second with its heartbeats. If earlier batches are still being written, it waits for them.
    fn acknowledge_if_empty(&mut self, number: u64) {
        let is_empty = |persist: &Persist| {
            let PersistBatch {
                snapshot,
                hard_state,
                entries,
                ..
            } = &persist.batch;
            let writes = snapshot.is_some() || hard_state.is_some() || !entries.is_empty();
            !writes && persist.messages.is_empty()
        };
        let all_durable = self.durable_batch >= self.written_batch;
        if all_durable && self.out.persist.last().is_some_and(is_empty) {
            self.out.persist.pop();
            self.note_durable(number);
        }
        self.written_batch = number;
    }

    fn commit(&mut self, entries: Vec<Entry>) {
        let Some(last) = entries.last().map(|entry| entry.index) else {
            return;
        };
        for entry in entries {
            let ticket = match self.proposals.settle(entry.index, entry.term) {
                Fate::Nobody => None,
                Fate::Applied(ticket) => Some(ticket),
                Fate::Overwritten(ticket) => {
                    self.out
                        .failed_proposals
                        .push((ticket, ProposeError::UnknownOutcome));
                    None
                }
            };
            if entry.get_entry_type() != EntryType::EntryNormal {
                self.apply_change(&entry);
            } else if !entry.data.is_empty() && entry.index > self.skip_to {
                let Entry {
                    index, term, data, ..
                } = entry;
                self.out.committed.push(Committed {
                    index,
                    term,
                    data,
                    ticket,
                });
            }
        }
        self.settle_change(last);
        self.out.applied_to = Some(last);
    }

    fn confirm(&mut self, confirmed: Vec<ReadState>) {
        for ReadState { index, request_ctx } in confirmed {
            let tickets = self.reads.confirmed(&request_ctx);
            self.out
                .reads
                .extend(tickets.into_iter().map(|ticket| (ticket, index)));
        }
    }

    /// A received snapshot is durable. The state machine must restore it before anything else.
    pub(super) fn restore(&mut self, meta: SnapshotMeta) {
        for ticket in self.proposals.jump_to(meta.index) {
            self.out
                .failed_proposals
                .push((ticket, ProposeError::UnknownOutcome));
        }
        self.settle_change(meta.index);
        self.membership = meta.membership.clone();
        self.membership_index = meta.index;
        self.out.membership = Some(self.membership.clone());
        self.out.applied_to = Some(meta.index);
        self.out.restore = Some(meta);
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::{Config, Input, Membership, Recovered};

    /// Starts member 1 of three from this hard state, and asks for its vote in term 2. Returns
    /// whether it grants the vote, and the hard state that is durable before it answers.
    fn ask_for_vote(stored: HardState, candidate: u64) -> (bool, HardState) {
        let recovered = Recovered {
            hard_state: stored,
            snapshot: SnapshotMeta {
                index: 1,
                term: 1,
                membership: Membership::of_voters([1, 2, 3]),
            },
            entries: Vec::new(),
            incarnation: 1,
        };
        let config = Config::new(1, [1; 16], "unused");
        let mut core = Core::new(&config, recovered, 1, 7).expect("starts");
        let request = Message {
            msg_type: MessageType::MsgRequestVote.into(),
            from: candidate,
            to: 1,
            term: 2,
            index: 1,
            log_term: 1,
            ..Message::default()
        };
        core.step(Input::Message {
            from: candidate,
            bytes: wire::encode(&request),
        });
        let Persist { batch, messages } = core.drain().persist.pop().expect("a write");
        let answer = wire::decode(&messages[0].bytes).expect("an answer");
        let synced = batch.hard_state.filter(|_| batch.must_sync);
        (!answer.reject, synced.unwrap_or(stored))
    }

    #[test]
    fn a6_a_member_votes_once_in_a_term_although_it_restarts() {
        let new_member = HardState {
            term: 1,
            vote: 0,
            commit: 1,
        };
        let (is_granted, after_vote) = ask_for_vote(new_member, 2);
        assert!(is_granted, "the first candidate is refused");
        let (is_granted, _) = ask_for_vote(after_vote, 3);
        assert!(!is_granted, "the second candidate has a vote too");
    }
}
