//! The encoding of everything that is stored: commands, outcomes, snapshots, keys in
//! the store, and the hash of the state. Records are CBOR with numbered fields (RFC
//! 8949, with minicbor). Numbers are never reused, so a new version can read an old
//! snapshot. Equal states always give equal bytes.

pub mod format1;
mod hash;
mod rows;
mod tables;

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_billing::PriceBook;
use nube_types::{ProjectId, TimestampMs};

use crate::billing::archive::Contents;
use crate::command::Envelope;
use crate::outcome::Outcome;
use crate::state::{Cluster, Derived, State};

pub(crate) use tables::StoredTable;
use tables::as_written;

pub use crate::command::COMMAND_MAX;
pub use hash::{copy_hash, replica_hash, state_hash};
pub use rows::{decode_rows, rows};

/// Version of all stored data. [`format1`] converts the first release's; no release wrote
/// format 2.
pub const FORMAT: u8 = 3;

/// Store key of the singletons; no table has number 0.
pub const META_KEY: &[u8] = &[0];

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Why stored bytes cannot be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The data has another format. The replica must not guess what it means.
    #[error(
        "format {found} is not format {FORMAT}, the one that version {VERSION} reads: {}",
        advice(*found)
    )]
    Format { found: u8 },
    /// The data has the same format, but a newer version wrote it. The replica must not
    /// skip what it does not know.
    #[error(
        "{what} is not known to version {VERSION}: it was written by a newer one, run that here"
    )]
    Newer { what: String },
    #[error("malformed {what}: {cause}")]
    Malformed { what: &'static str, cause: String },
}

fn advice(found: u8) -> &'static str {
    match found {
        format1::NUMBER => {
            "a controller migrates it when it starts, after all controllers of the previous \
             release have stopped (see upgrade.md)"
        }
        ..FORMAT => "no release wrote it; restore a backup",
        _ => "run a newer version here",
    }
}

fn malformed(what: &'static str) -> impl Fn(minicbor::decode::Error) -> CodecError {
    move |cause| CodecError::Malformed {
        what,
        cause: cause.to_string(),
    }
}

fn versioned(value: &impl Encode<()>) -> Vec<u8> {
    let mut bytes = vec![FORMAT];
    minicbor::encode(value, &mut bytes).expect("encoding into memory has no way to fail");
    bytes
}

fn unversioned(bytes: &[u8]) -> Result<&[u8], CodecError> {
    match bytes.split_first() {
        Some((&FORMAT, rest)) => Ok(rest),
        Some((&found, _)) => Err(CodecError::Format { found }),
        None => Err(CodecError::Format { found: 0 }),
    }
}

/// Reads one value, which must be followed by nothing else.
fn whole<'b, T: Decode<'b, ()>>(bytes: &'b [u8], what: &'static str) -> Result<T, CodecError> {
    let mut decoder = minicbor::Decoder::new(bytes);
    let value = decoder.decode().map_err(malformed(what))?;
    if decoder.position() != bytes.len() {
        return Err(CodecError::Malformed {
            what,
            cause: "bytes are left over".to_owned(),
        });
    }
    Ok(value)
}

pub fn encode_envelope(envelope: &Envelope) -> Vec<u8> {
    versioned(envelope)
}

/// Reads a log entry, and refuses it unless this version would encode it in the same
/// way. CBOR decoders skip fields that they do not know. If a replica skipped something
/// that the others apply, its state would differ from theirs (A8).
pub fn decode_envelope(bytes: &[u8]) -> Result<Envelope, CodecError> {
    let body = unversioned(bytes)?;
    let envelope = whole(body, "command").map_err(|error| match newer_command(body) {
        Some(number) => newer(format!(
            "command {number} (the newest here is {COMMAND_MAX})"
        )),
        None => error,
    })?;
    if encode_envelope(&envelope) != bytes {
        return Err(newer(
            "a field of a command, or the way in which it is written,",
        ));
    }
    Ok(envelope)
}

fn newer(what: impl Into<String>) -> CodecError {
    CodecError::Newer { what: what.into() }
}

/// The number of the command in a log entry, if this version does not know that
/// command.
fn newer_command(body: &[u8]) -> Option<u64> {
    let mut decoder = minicbor::Decoder::new(body);
    decoder.array().ok()?;
    // The command follows the request, the time and the actor, and starts with its number.
    for _ in 0..3 {
        decoder.skip().ok()?;
    }
    decoder.array().ok()?;
    let number = decoder.u64().ok()?;
    (number > COMMAND_MAX).then_some(number)
}

/// Encodes an outcome for the controller that forwarded the command.
pub fn encode_outcome(outcome: &Outcome) -> Vec<u8> {
    versioned(outcome)
}

pub fn decode_outcome(bytes: &[u8]) -> Result<Outcome, CodecError> {
    whole(unversioned(bytes)?, "outcome")
}

pub fn encode_archive(contents: &Contents) -> Vec<u8> {
    versioned(contents)
}

pub fn decode_archive(bytes: &[u8]) -> Result<Contents, CodecError> {
    whole(unversioned(bytes)?, "archive file")
}

/// The values of the state that are not in a table ("singletons").
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
struct Meta {
    #[n(0)]
    index: u64,
    #[n(1)]
    time: TimestampMs,
    #[n(2)]
    cluster: Option<Cluster>,
    #[n(3)]
    mac_count: u64,
    #[n(4)]
    prices: PriceBook,
    #[n(5)]
    placement_revision: u64,
    #[n(6)]
    network_number_max: u32,
    #[n(7)]
    events_forgotten: BTreeMap<Option<ProjectId>, u64>,
}

impl Meta {
    fn from_state(state: &State) -> Self {
        Self {
            index: state.index,
            time: state.time,
            cluster: state.cluster,
            mac_count: state.mac_count,
            prices: crate::billing::price::singleton(state),
            placement_revision: state.placement_revision,
            network_number_max: state.network_number_max,
            events_forgotten: state.events_forgotten.clone(),
        }
    }

    /// A state with these singletons and the tables of another state.
    fn over(self, tables: State) -> State {
        State {
            index: self.index,
            time: self.time,
            cluster: self.cluster,
            mac_count: self.mac_count,
            prices: self.prices.into(),
            placement_revision: self.placement_revision,
            network_number_max: self.network_number_max,
            events_forgotten: self.events_forgotten,
            ..tables
        }
    }
}

/// Encodes the singletons. They are stored under [`META_KEY`], in the same batch as the
/// changes that they belong to.
pub fn encode_meta(state: &State) -> Vec<u8> {
    versioned(&Meta::from_state(state))
}

/// Encodes the whole state: first the singletons, then each table that has records,
/// with its number. A table that only newer versions know is not in the snapshot as
/// long as it is not used.
pub fn encode_snapshot(state: &State) -> Vec<u8> {
    const WHY: &str = "encoding into memory has no way to fail";
    let mut bytes = vec![FORMAT];
    let mut encoder = minicbor::Encoder::new(&mut bytes);
    encoder.encode(Meta::from_state(state)).expect(WHY);
    let filled = || state.tables().filter(|(_, table)| table.count() > 0);
    encoder.map(filled().count() as u64).expect(WHY);
    for (_, table) in filled() {
        encoder.u8(table.number()).expect(WHY);
        table.encode(&mut encoder);
    }
    bytes
}

pub fn decode_snapshot(bytes: &[u8]) -> Result<State, CodecError> {
    let mut decoder = minicbor::Decoder::new(unversioned(bytes)?);
    let to_error = malformed("snapshot");
    let meta: Meta = as_written(&mut decoder, &to_error, "a singleton of a snapshot")?;
    let mut state = meta.over(State::default());
    let count = decoder.map().map_err(&to_error)?.unwrap_or_default();
    let mut previous_number = 0;
    for _ in 0..count {
        let number = decoder.u8().map_err(&to_error)?;
        let Some(table) = state.table_mut(number) else {
            return Err(newer(format!("table {number} of a snapshot")));
        };
        table.decode(&mut decoder)?;
        // A state can be encoded in only one way.
        if number <= previous_number || table.count() == 0 {
            return Err(CodecError::Malformed {
                what: "snapshot",
                cause: format!("table {number} is empty or out of order"),
            });
        }
        previous_number = number;
    }
    // The decoder's position does not count the format byte.
    if decoder.position() + 1 != bytes.len() {
        return Err(newer("what comes after the last table of a snapshot"));
    }
    finish(&mut state);
    Ok(state)
}

/// Completes a state that was read: builds its price book and its indexes, and drops its changes,
/// because the store has them already.
fn finish(state: &mut State) {
    state.take_changes();
    crate::billing::price::load(state);
    state.derived = Derived::rebuild(state);
}
