//! Compares the account of stored files with a controller's store.

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::v1;
use nube_state::{Backup, Image, State, upload};
use nube_types::TimestampMs;

/// A newer file may still be on its way to this controller.
const COPYING_MS: u64 = 30_000;

/// `stored` has each file's digest, if its name is one, and its size.
pub fn compare(state: &State, stored: &[(Option<[u8; 32]>, u64)]) -> v1::StorageCheck {
    let (referred, mut check) = (upload::referred(state), v1::StorageCheck::default());
    let mut sizes = BTreeMap::new();
    for (digest, size) in stored {
        sizes.extend(digest.map(|it| (it, *size)));
        match digest {
            Some(digest) if referred.contains(digest) => check.accounted_bytes += size,
            Some(_) => check.unreferenced_bytes += size,
            None => {
                check.foreign_files += 1;
                check.foreign_bytes += size;
            }
        }
    }
    let is_new = |at: TimestampMs| state.time.since_ms(at) < COPYING_MS;
    let images = state.images.iter().filter(|it| is_new(it.created_at));
    let backups = state.backups.iter().filter(|it| is_new(it.created_at));
    let uploads = state.projects.iter().flat_map(|it| &it.uploads);
    let new = images
        .flat_map(Image::blobs)
        .chain(backups.flat_map(Backup::blobs));
    let new: BTreeSet<_> = new
        .chain(uploads.map(|it| &it.file))
        .map(|it| it.sha256)
        .collect();
    for file in upload::stored(state) {
        if sizes.get(&file.sha256) != Some(&file.size_bytes) && !new.contains(&file.sha256) {
            check.missing_files += 1;
            check.missing_bytes = check.missing_bytes.saturating_add(file.size_bytes);
        }
    }
    check
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::fixture::ClusterFixture;

    #[test]
    fn every_file_is_accounted_for_missing_or_unknown() {
        let mut state = ClusterFixture::new().state;
        let account = upload::stored(&state);
        let total: u64 = account.iter().map(|it| it.size_bytes).sum();
        let mut stored: Vec<_> = account
            .iter()
            .map(|it| (Some(it.sha256), it.size_bytes))
            .collect();
        stored.extend([(Some([0xee; 32]), 7), (None, 5)]);
        let found = compare(&state, &stored);
        assert_eq!((found.accounted_bytes, found.missing_files), (total, 0));
        assert_eq!((found.unreferenced_bytes, found.foreign_bytes), (7, 5));
        assert_eq!(compare(&state, &[]).missing_files, 0, "they are new");
        state.time.0 += COPYING_MS;
        assert!(total > 0 && compare(&state, &[]).missing_bytes == total);
    }
}
