//! Encodes and decodes tables of any record type, as rows of the store and in snapshots.

use super::{CodecError, malformed, newer, whole};
use crate::reference::{OnDelete, Reference, Referrer, Target};
use crate::table::{Change, Record, Table, Taken, store_key};
use minicbor::{Decode, Decoder, Encode, Encoder};
use nube_types::ProjectId;

const IN_MEMORY: &str = "encoding into memory has no way to fail";

/// A [`Table`] without its record type, so that code can loop over all tables.
pub(crate) trait StoredTable {
    /// The number in `src/tables.rs`, which identifies the table in stored data.
    fn number(&self) -> u8;
    fn count(&self) -> usize;
    fn digest(&self) -> [u64; 4];
    fn taken(&self, project: ProjectId) -> Taken;
    fn users(&self, target: Target) -> Box<dyn Iterator<Item = (Referrer, OnDelete)> + '_>;
    fn references(&self) -> Vec<(Referrer, Reference)>;
    /// Returns every record as the store keeps it, in key order.
    fn rows(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + '_>;
    fn put_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), CodecError>;
    fn encode(&self, encoder: &mut Encoder<&mut Vec<u8>>);
    fn decode(&mut self, decoder: &mut Decoder<'_>) -> Result<(), CodecError>;
    fn take_changes(&mut self, into: &mut Vec<Change>);
}

impl<R: Record> StoredTable for Table<R> {
    fn number(&self) -> u8 {
        R::TABLE
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn digest(&self) -> [u64; 4] {
        self.digest()
    }

    fn taken(&self, project: ProjectId) -> Taken {
        self.taken(project)
    }

    fn users(&self, target: Target) -> Box<dyn Iterator<Item = (Referrer, OnDelete)> + '_> {
        Box::new(self.users(target))
    }

    fn references(&self) -> Vec<(Referrer, Reference)> {
        let mut pairs = Vec::new();
        for record in self.iter() {
            let references = record.references().into_iter();
            pairs.extend(references.map(|reference| (record.referrer(), reference)));
        }
        pairs
    }

    fn rows(&self) -> Box<dyn Iterator<Item = (Vec<u8>, Vec<u8>)> + '_> {
        Box::new(self.rows())
    }

    fn put_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), CodecError> {
        let record: R = whole(value, "store row")?;
        if store_key::<R>(&record.key()) != key {
            let cause = "the record of another key".to_owned();
            return Err(CodecError::Malformed {
                what: "store row",
                cause,
            });
        }
        self.put(record);
        Ok(())
    }

    fn encode(&self, encoder: &mut Encoder<&mut Vec<u8>>) {
        encoder.array(self.len() as u64).expect(IN_MEMORY);
        for record in self.iter() {
            encoder.encode(record).expect(IN_MEMORY);
        }
    }

    fn decode(&mut self, decoder: &mut Decoder<'_>) -> Result<(), CodecError> {
        let wrong = malformed("snapshot table");
        let count = decoder.array().map_err(&wrong)?.unwrap_or(0);
        let mut last: Option<R::Key> = None;
        for _ in 0..count {
            let record: R = as_written(decoder, &wrong, "a field of a record in a snapshot")?;
            let key = record.key();
            if last.is_some_and(|last| last >= key) {
                let cause = "records are not in key order".to_owned();
                return Err(CodecError::Malformed {
                    what: "snapshot table",
                    cause,
                });
            }
            last = Some(key);
            self.put(record);
        }
        Ok(())
    }

    fn take_changes(&mut self, into: &mut Vec<Change>) {
        self.take_changes(into);
    }
}

/// Reads one value, and refuses it unless this version would write the same bytes. Values
/// of older versions pass. A newer version's may have fields that a CBOR decoder skips,
/// and a replica without them would differ from the others.
pub(super) fn as_written<'b, T: Encode<()> + Decode<'b, ()>>(
    decoder: &mut Decoder<'b>,
    wrong: &impl Fn(minicbor::decode::Error) -> CodecError,
    what: &'static str,
) -> Result<T, CodecError> {
    let begin = decoder.position();
    let value: T = decoder.decode().map_err(wrong)?;
    let written = minicbor::to_vec(&value).expect(IN_MEMORY);
    if decoder.input().get(begin..decoder.position()) != Some(written.as_slice()) {
        return Err(newer(what));
    }
    Ok(value)
}
