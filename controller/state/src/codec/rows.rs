//! The state as the store keeps it: one row per record.

use super::{CodecError, META_KEY, Meta, finish, newer, unversioned, whole};
use crate::state::State;

/// Returns every record as the store keeps it; the singletons come from
/// [`encode_meta`](super::encode_meta).
pub fn rows(state: &State) -> impl Iterator<Item = (Vec<u8>, Vec<u8>)> {
    state.tables().flat_map(|(_, table)| table.rows())
}

/// Reads a state from the store's rows (key, value), in any order.
pub fn decode_rows<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    rows: impl Iterator<Item = (K, V)>,
) -> Result<State, CodecError> {
    let mut tables = State::default();
    let mut meta = None;
    for (key, value) in rows {
        let key = key.as_ref();
        let value = value.as_ref();
        if key == META_KEY {
            meta = Some(whole::<Meta>(unversioned(value)?, "store singletons")?);
            continue;
        }
        let number = key.first().copied().unwrap_or_default();
        let table = tables.table_mut(number);
        table
            .ok_or_else(|| newer(format!("table {number}")))?
            .put_row(key, value)?;
    }
    let Some(meta) = meta else {
        let cause = "no singletons".to_owned();
        return Err(CodecError::Malformed {
            what: "store",
            cause,
        });
    };
    let mut state = meta.over(tables);
    finish(&mut state);
    Ok(state)
}
