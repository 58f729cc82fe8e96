//! Compares the account of stored files with a controller's store.

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::v1;
use nube_state::storage::upload;
use nube_state::{Backup, Image, State};
use nube_types::TimestampMs;

/// A newer file may still be on its way to this controller.
const COPYING_MS: u64 = 30_000;

/// Checks the store against the state. `stored` has each file's size, and its digest if the
/// file's name is one.
pub fn compare(state: &State, stored: &[(Option<[u8; 32]>, u64)]) -> v1::StorageCheck {
    let referred = upload::referred(state);
    let mut check = v1::StorageCheck::default();
    let mut sizes = BTreeMap::new();
    // Sort the store's files into those that the state refers to, and the others.
    for (digest, size) in stored {
        sizes.extend(digest.map(|digest| (digest, *size)));
        match digest {
            Some(digest) if referred.contains(digest) => check.accounted_bytes += size,
            Some(_) => check.unreferenced_bytes += size,
            None => {
                check.foreign_files += 1;
                check.foreign_bytes += size;
            }
        }
    }
    // Count the files that the state has and the store lacks, except those still being copied.
    let is_new = |at: TimestampMs| state.time.since_ms(at) < COPYING_MS;
    let images = state.images.iter().filter(|image| is_new(image.created_at));
    let backups = state
        .backups
        .iter()
        .filter(|backup| is_new(backup.created_at));
    let uploads = state.projects.iter().flat_map(|project| &project.uploads);
    let recent = images
        .flat_map(Image::blobs)
        .chain(backups.flat_map(Backup::blobs));
    let recent: BTreeSet<_> = recent
        .chain(uploads.map(|upload| &upload.file))
        .map(|file| file.sha256)
        .collect();
    for file in upload::stored(state) {
        if sizes.get(&file.sha256) != Some(&file.size_bytes) && !recent.contains(&file.sha256) {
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
        let total: u64 = account.iter().map(|file| file.size_bytes).sum();
        let mut stored: Vec<_> = account
            .iter()
            .map(|file| (Some(file.sha256), file.size_bytes))
            .collect();
        stored.extend([(Some([0xee; 32]), 7), (None, 5)]);
        let check = compare(&state, &stored);
        assert_eq!((check.accounted_bytes, check.missing_files), (total, 0));
        assert_eq!((check.unreferenced_bytes, check.foreign_bytes), (7, 5));
        assert_eq!(compare(&state, &[]).missing_files, 0, "they are new");
        state.time.0 += COPYING_MS;
        assert!(total > 0 && compare(&state, &[]).missing_bytes == total);
    }
}
