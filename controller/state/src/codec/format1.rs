//! Reads storage format 1 (release 042676a). Nothing else in the crate knows that format.
//!
//! Both formats encode a record as a CBOR array, so a record is converted field by field and
//! then decoded strictly: a field that the conversion lost or invented is an error. The
//! result depends on the input alone, because each controller converts its own copy.

use minicbor::{Decode, Decoder, Encode};
use nube_billing::{ADDRESS, DISK, IMAGE, PriceBook, Subject};
use nube_types::{AddressId, InstanceId, TimestampMs};

use super::{CodecError, FORMAT, META_KEY, Meta, decode_envelope, finish, malformed, whole};
use crate::apply;
use crate::billing::usage;
use crate::cluster::trust::{Ceiling, Trust};
use crate::command::{Command, Envelope};
use crate::compute::instance::HostFailurePolicy;
use crate::compute::instance_type;
use crate::compute::placement::HostNeeds;
use crate::outcome::Kind;
use crate::state::State;
use crate::storage::image;
use crate::table::record_hash;

/// The first byte of a snapshot, of a log entry and of the store's singletons.
pub const NUMBER: u8 = 1;

/// Table numbers in the order of a snapshot. The last nine are present up to the last one
/// that has a record.
const SNAPSHOT_ORDER: [u8; 26] = [
    1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 17, 15, 16, 18, 19, 20, 21, 22, 23, 24, 25, 26,
];
const JOIN_TOKENS: u8 = 15;
const TABLES_ALWAYS_WRITTEN: usize = 17;
/// CBOR's null, which stands for an omitted field.
const NULL: [u8; 1] = [0xf6];

/// The encoded fields of one record. Format 1 omitted many that had their default value.
struct Fields(Vec<Vec<u8>>);

impl Fields {
    fn read(decoder: &mut Decoder<'_>) -> Result<Self, CodecError> {
        let wrong = malformed("format 1 record");
        let mut fields = Vec::new();
        for _ in 0..decoder.array().map_err(&wrong)?.unwrap_or_default() {
            let begin = decoder.position();
            decoder.skip().map_err(&wrong)?;
            fields.push(decoder.input()[begin..decoder.position()].to_vec());
        }
        Ok(Self(fields))
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        Self::read(&mut Decoder::new(bytes))
    }

    fn raw(&self, number: usize) -> &[u8] {
        self.0.get(number).map_or(&NULL, Vec::as_slice)
    }

    fn get<'a, T: Decode<'a, ()>>(&'a self, number: usize) -> Result<T, CodecError> {
        whole(self.raw(number), "format 1 field")
    }

    fn set_raw(&mut self, number: usize, bytes: Vec<u8>) {
        self.0.resize(self.0.len().max(number + 1), NULL.to_vec());
        self.0[number] = bytes;
    }

    fn set(&mut self, number: usize, value: impl Encode<()>) {
        let bytes = minicbor::to_vec(value).expect("encoding into memory has no way to fail");
        self.set_raw(number, bytes);
    }

    fn default_to(&mut self, number: usize, value: impl Encode<()>) {
        if self.raw(number) == NULL {
            self.set(number, value);
        }
    }

    fn bytes(&self) -> Vec<u8> {
        let mut encoder = minicbor::Encoder::new(Vec::new());
        let header = encoder.array(self.0.len() as u64);
        header.expect("encoding into memory has no way to fail");
        [encoder.into_writer(), self.0.concat()].concat()
    }
}

fn damaged(what: &'static str, cause: impl Into<String>) -> CodecError {
    let cause = cause.into();
    CodecError::Malformed { what, cause }
}

fn body(bytes: &[u8]) -> Result<&[u8], CodecError> {
    match bytes.split_first() {
        Some((&NUMBER, rest)) => Ok(rest),
        _ => Err(damaged("format 1 data", "it has another format")),
    }
}

/// Gives a ledger row's subject its kind. Format 1 stored a bare number, whose kind followed from
/// the resource. `subject` and `resource` are the numbers of those two fields.
fn type_subject(record: &mut Fields, subject: usize, resource: usize) -> Result<(), CodecError> {
    let number = record.get(subject)?;
    let typed = match record.get::<&str>(resource)? {
        ADDRESS => Subject::Address(AddressId(number)),
        _ => Subject::Instance(InstanceId(number)),
    };
    record.set(subject, typed);
    Ok(())
}

/// Adds the fields that a record of this table lacks in format 1. The numbers are those of the
/// `#[n(..)]` attributes on today's record.
fn upgrade_record(table: u8, record: &mut Fields) -> Result<(), CodecError> {
    const IMAGES: u8 = 2;
    const NETWORKS: u8 = 4;
    const NODES: u8 = 7;
    const INSTANCES: u8 = 8;
    const USAGE: u8 = 9;
    const TRANSITIONS: u8 = 10;
    const PROJECTS: u8 = 11;
    const EVENTS: u8 = 14;
    const OLD_KIND_MEMBER: u8 = 20;
    match table {
        IMAGES => {
            let mut spec = Fields::decode(record.raw(3))?;
            spec.default_to(14, image::Datasource::default());
            record.set_raw(3, spec.bytes());
        }
        NETWORKS => {
            record.default_to(7, false); // isolated
            record.default_to(8, TimestampMs(0)); // created_at
            record.default_to(9, 0); // revision
        }
        NODES => {
            record.default_to(9, 0); // fence_epoch
            record.default_to(10, false); // fenced
            record.set(11, Trust::default());
        }
        INSTANCES => {
            record.default_to(32, HostFailurePolicy::default());
            record.default_to(33, HostNeeds::default());
            record.default_to(34, [0; 0]); // security_groups
        }
        USAGE => {
            type_subject(record, 0, 3)?;
            record.set(9, 1); // size
        }
        TRANSITIONS => {
            type_subject(record, 2, 4)?;
            record.set(6, 1); // size
        }
        PROJECTS => record.set(5, [0; 0]), // uploads
        EVENTS if record.get::<u8>(8)? == OLD_KIND_MEMBER => record.set(8, Kind::Member),
        JOIN_TOKENS => record.set(5, Ceiling::default()),
        _ => {}
    }
    Ok(())
}

/// Converts a record, and adds it to its table.
fn put(state: &mut State, table: u8, mut record: Fields) -> Result<(), CodecError> {
    upgrade_record(table, &mut record)?;
    let existed_in_format_1 = SNAPSHOT_ORDER.contains(&table);
    let table = state.table_mut(table).filter(|_| existed_in_format_1);
    let table = table.ok_or_else(|| damaged("format 1 record", "its table does not exist"))?;
    let count = table.count();
    // A table decodes a list of records, so this one is wrapped in a list.
    let list = Fields(vec![record.bytes()]).bytes();
    table.decode(&mut Decoder::new(&list))?;
    if table.count() == count {
        return Err(damaged("format 1 record", "its key is used twice"));
    }
    Ok(())
}

/// Adds the singletons, and the instance types and prices that format 1 did not have.
fn complete(tables: State, mut meta: Fields) -> Result<State, CodecError> {
    // Field 7 is `events_forgotten`. Format 1 had one log index for all owners.
    let forgotten: u64 = meta.get(7)?;
    let owners = tables.projects.iter().map(|project| Some(project.id));
    let owners = owners.chain([None]).filter(|_| forgotten > 0);
    let forgotten: std::collections::BTreeMap<_, _> =
        owners.map(|owner| (owner, forgotten)).collect();
    meta.0.truncate(7);
    meta.set(7, forgotten);
    let mut state = whole::<Meta>(&meta.bytes(), "format 1 singletons")?.over(tables);
    if state.cluster.is_some() {
        let types = instance_type::default_types().into_iter();
        for size in types.filter(|size| size.for_containers) {
            state.instance_types.put(size);
        }
        let new_prices = PriceBook::complete(state.time).versions;
        for (resource, price) in new_prices.iter().flat_map(|version| &version.entries) {
            // An upgrade must not charge for what was free.
            let was_free = [IMAGE, DISK].contains(&resource.as_str());
            for version in &mut std::sync::Arc::make_mut(&mut state.prices).versions {
                let entry = version.entries.entry(resource.clone());
                entry.or_insert(if was_free { 0 } else { *price });
            }
        }
    }
    finish(&mut state);
    Ok(state)
}

/// Converts a snapshot. Its images are metered once the cluster version rises: controllers
/// convert at different log indexes, and must agree on the start.
pub fn decode_snapshot(bytes: &[u8]) -> Result<State, CodecError> {
    let mut decoder = Decoder::new(body(bytes)?);
    let meta = Fields::read(&mut decoder)?;
    // Field 10 of the singletons says how many of the optional tables follow.
    let optional_table_count = meta.get::<Option<u8>>(10)?.unwrap_or_default();
    let mut tables = State::default();
    for table in SNAPSHOT_ORDER
        .into_iter()
        .take(TABLES_ALWAYS_WRITTEN + usize::from(optional_table_count))
    {
        let count = decoder.array().map_err(malformed("format 1 table"))?;
        for _ in 0..count.unwrap_or_default() {
            put(&mut tables, table, Fields::read(&mut decoder)?)?;
        }
    }
    // The decoder's position does not count the format byte.
    if decoder.position() + 1 != bytes.len() {
        return Err(damaged("format 1 snapshot", "bytes are left over"));
    }
    complete(tables, meta)
}

/// Converts the state in a backup, which is the only copy and so is metered at once.
pub fn decode_backup(bytes: &[u8]) -> Result<State, CodecError> {
    let mut state = decode_snapshot(bytes)?;
    usage::meter_storage(&mut state);
    finish(&mut state);
    Ok(state)
}

/// Converts the store's rows, which must have the hash that was stored with them.
pub fn decode_rows(rows: &[(Vec<u8>, Vec<u8>)], hash: &[u8]) -> Result<State, CodecError> {
    let (meta, records): (Vec<_>, Vec<_>) = rows.iter().partition(|(key, _)| key == META_KEY);
    let [(_, meta)] = meta[..] else {
        return Err(damaged("format 1 store", "it has no singletons"));
    };
    if copy_hash(meta, &records)? != hash {
        return Err(damaged("format 1 store", "its hash differs"));
    }
    let mut tables = State::default();
    for (key, value) in records {
        let table = key.first().copied().unwrap_or_default();
        put(&mut tables, table, Fields::decode(value)?)?;
    }
    complete(tables, Fields::decode(body(meta)?)?)
}

/// Computes the hash of the store as format 1 did. Compare `hash.rs` for today's.
fn copy_hash(meta: &[u8], records: &[&(Vec<u8>, Vec<u8>)]) -> Result<[u8; 32], CodecError> {
    const MEMBERS: u8 = 16;
    const FIRST_OPTIONAL: u8 = 18;
    let digest = |table: u8| {
        let mut sum = [0_u64; 4];
        for (key, value) in records.iter().filter(|(key, _)| key.starts_with(&[table])) {
            for (lane, word) in sum.iter_mut().zip(record_hash(key, value)) {
                *lane = lane.wrapping_add(word);
            }
        }
        sum.map(u64::to_be_bytes).concat()
    };
    // The state's hash omits the index (field 0), the time (1) and the id of the cluster (2).
    let mut fields = Fields::decode(body(meta)?)?;
    let time: u64 = fields.get(1)?;
    let mut cluster = Fields::decode(fields.raw(2))?;
    let id = cluster.get::<&minicbor::bytes::ByteSlice>(0)?.to_vec();
    cluster.set(0, minicbor::bytes::ByteArray::from([0; 16]));
    fields.set(0, 0);
    fields.set(1, 0);
    fields.set_raw(2, cluster.bytes());

    let mut state_bytes = [vec![NUMBER], fields.bytes()].concat();
    for table in SNAPSHOT_ORDER {
        match (table, digest(table)) {
            (JOIN_TOKENS | MEMBERS, _) => {}
            (..FIRST_OPTIONAL, sum) => state_bytes.extend(sum),
            (_, sum) if sum == [0; 32] => {}
            (_, sum) => state_bytes.extend([table].into_iter().chain(sum)),
        }
    }
    // The replica's hash adds the time, the cluster's id, and the two tables of its identity.
    let hash = |parts: &[&[u8]]| *blake3::hash(&parts.concat()).as_bytes();
    let members = digest(MEMBERS);
    let tokens = digest(JOIN_TOKENS);
    let replica = hash(&[
        &hash(&[&state_bytes]),
        &time.to_be_bytes(),
        &id,
        &members,
        &tokens,
    ]);
    Ok(hash(&[meta, &replica]))
}

/// Converts a log entry that follows `state`, and applies it there. Another controller may have
/// applied it under the old rules, so this returns `None` unless both rules give the same result.
/// That holds for most of what an idle cluster writes. `alone`: there is no other controller.
pub fn convert_entry(state: &mut State, index: u64, entry: &[u8], alone: bool) -> Option<Envelope> {
    // A controller that was migrated earlier may have sent entries already.
    if let Ok(envelope) = decode_envelope(entry) {
        apply(state, index, &envelope);
        return Some(envelope);
    }
    let mut envelope = decode_envelope(&[&[FORMAT], body(entry).ok()?].concat()).ok()?;
    match &mut envelope.command {
        // The hash is that of format 1. No replica has a mark at index 0.
        Command::CheckStateHash(check) => check.index = 0,
        Command::ReportTraffic(_) if alone => {}
        Command::Tick(_)
        | Command::SetNodeReachable(_)
        | Command::ReportInstances(_)
        | Command::ReportTargetHealth(_) => {}
        _ => return None,
    }
    // Format 1 metered no disks, and dropped events in another order.
    let version_dependent = |state: &State| {
        let disks = state.usage.range_from((Subject::Disk(InstanceId(0)), 0));
        (disks.count(), state.events_forgotten.clone())
    };
    let before = version_dependent(state);
    apply(state, index, &envelope);
    (alone || version_dependent(state) == before).then_some(envelope)
}
