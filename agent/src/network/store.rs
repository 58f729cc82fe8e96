//! Stores the networks on disk, so that an agent can restore them when it starts without a
//! reachable controller. The file is a snapshot and the changes after it. It is rewritten when the
//! changes have outgrown the snapshot.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use nube_os::durable;
use nube_proto::agent::v1::{DesiredNetworks, NetworkChanges};
use prost::Message;

use super::mirror;

/// Changes that may follow even the smallest snapshot.
const ROOM_BYTES_MIN: usize = 64 << 10;
/// The length of a SHA-256 digest.
const DIGEST_BYTES: usize = 32;

/// The directory `data_dir/networks`, for this user only.
#[derive(Debug, Clone)]
pub struct Store {
    path: PathBuf,
    /// The complete message that 0.2.0 has stored.
    complete: PathBuf,
    overlay: PathBuf,
    /// Bytes that may be appended. 0 while the file's end is unknown.
    room: usize,
}

impl Store {
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let dir = data_dir.join("networks");
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)?;
        Ok(Self {
            path: dir.join("changes"),
            complete: dir.join("desired"),
            room: 0,
            overlay: dir.join("overlay"),
        })
    }

    /// Returns the `detected` overlay address and stores it, or else the last stored one.
    /// Controller names may not resolve while all controllers are down, and traffic between hosts
    /// must continue.
    pub fn overlay(&self, detected: Option<Ipv4Addr>) -> io::Result<Option<Ipv4Addr>> {
        let stored = match std::fs::read_to_string(&self.overlay) {
            Ok(text) => text.trim().parse().ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if let Some(address) = detected.filter(|address| Some(*address) != stored) {
            durable::replace(&self.overlay, address.to_string().as_bytes(), 0o600)?;
        }
        Ok(detected.or(stored))
    }

    /// The snapshot and its changes, up to the first damaged one. A file without an intact snapshot
    /// is moved aside; the leader sends another.
    pub fn load(&self) -> io::Result<Vec<NetworkChanges>> {
        // Where both exist, an agent of 0.2.0 has run last.
        let (path, loaded) = match (read(&self.complete)?, read(&self.path)?) {
            (Some(bytes), _) => {
                let complete =
                    unsealed(&bytes).and_then(|payload| DesiredNetworks::decode(payload).ok());
                (
                    &self.complete,
                    Vec::from_iter(complete.map(mirror::from_complete)),
                )
            }
            (None, Some(bytes)) => {
                let mut rest = &bytes[..];
                (
                    &self.path,
                    std::iter::from_fn(|| entry(&mut rest)).collect(),
                )
            }
            (None, None) => return Ok(Vec::new()),
        };
        if loaded.is_empty() {
            tracing::error!(path = %path.display(), "unreadable networks are moved aside");
            std::fs::rename(path, path.with_extension("unreadable"))?;
        }
        Ok(loaded)
    }

    /// Appends the changes durably. If one of them is a snapshot, or they do not fit the room, the
    /// file is rewritten from `snapshot`, which returns the result of the changes.
    pub fn keep(
        &mut self,
        changes: &[NetworkChanges],
        snapshot: impl FnOnce() -> NetworkChanges,
    ) -> io::Result<()> {
        // The room stays 0 after a failed write, so that the next call rewrites the file.
        let room = std::mem::take(&mut self.room);
        if changes.iter().all(|change| change.since > 0) {
            let non_empty = changes.iter().filter(|change| !change.networks.is_empty());
            let bytes: Vec<u8> = non_empty.flat_map(sealed).collect();
            if bytes.len() < room {
                if !bytes.is_empty() {
                    let mut file = OpenOptions::new().append(true).open(&self.path)?;
                    file.write_all(&bytes)?;
                    file.sync_data()?;
                }
                self.room = room - bytes.len();
                return Ok(());
            }
        }
        let bytes = sealed(&snapshot());
        durable::replace(&self.path, &bytes, 0o600)?;
        if self.complete.exists() {
            std::fs::remove_file(&self.complete)?;
            durable::sync_directory(self.path.parent().unwrap_or(&self.path))?;
        }
        self.room = bytes.len().max(ROOM_BYTES_MIN);
        Ok(())
    }
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(Some),
    }
}

/// The length of the rest, the digest of the message, and the message.
fn sealed(changes: &NetworkChanges) -> Vec<u8> {
    let body = changes.encode_to_vec();
    let length = ((DIGEST_BYTES + body.len()) as u64).to_be_bytes();
    [&length[..], &digest(&body), &body].concat()
}

/// Takes the first entry off the bytes. Returns `None` if it is truncated or damaged.
fn entry(bytes: &mut &[u8]) -> Option<NetworkChanges> {
    let (length, rest) = bytes.split_first_chunk()?;
    let (entry, rest) = rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)?;
    *bytes = rest;
    NetworkChanges::decode(unsealed(entry)?).ok()
}

fn digest(body: &[u8]) -> [u8; DIGEST_BYTES] {
    use sha2::Digest;
    sha2::Sha256::digest(body).into()
}

/// Returns the message after a digest, if the digest matches.
fn unsealed(bytes: &[u8]) -> Option<&[u8]> {
    let (sum, body) = bytes.split_first_chunk::<DIGEST_BYTES>()?;
    (*sum == digest(body)).then_some(body)
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_proto::agent::v1::DesiredNetwork;

    #[test]
    fn the_last_overlay_address_is_remembered() {
        let dir = tempfile::tempdir().expect("dir");
        let store = Store::open(dir.path()).expect("open");
        let one = Ipv4Addr::new(192, 0, 2, 1);
        let two = Ipv4Addr::new(192, 0, 2, 2);
        assert_eq!(store.overlay(None).expect("none"), None);
        for (found, used) in [(Some(one), one), (None, one), (Some(two), two), (None, two)] {
            assert_eq!(store.overlay(found).expect("kept"), Some(used));
        }
    }

    fn changes(since: u64) -> NetworkChanges {
        NetworkChanges {
            since,
            revision: since + 1,
            networks: vec![Default::default()],
            digest: None,
        }
    }

    #[test]
    fn changes_come_back_up_to_the_first_damaged_one() {
        let dir = tempfile::tempdir().expect("dir");
        let mut store = Store::open(dir.path()).expect("open");
        assert_eq!(store.load().expect("none"), []);
        let all = [0, 1, 2].map(changes);
        store.keep(&all[..1], || changes(0)).expect("kept");
        store.keep(&all[1..], || panic!("appended")).expect("kept");
        assert_eq!(store.load().expect("kept"), all);
        let good = std::fs::read(&store.path).expect("bytes");
        let owners = (0..3).flat_map(|number| vec![number; sealed(&all[number]).len()]);
        for (at, intact) in owners.enumerate() {
            let mut bad = good.clone();
            bad[at] ^= 1;
            for bytes in [&bad[..], &good[..at]] {
                std::fs::write(&store.path, bytes).expect("damage");
                assert_eq!(store.load().expect("noticed"), all[..intact], "byte {at}");
            }
        }
        assert!(store.path.with_extension("unreadable").exists());
    }

    #[test]
    fn the_file_is_rewritten_before_it_grows_large() {
        let dir = tempfile::tempdir().expect("dir");
        let mut store = Store::open(dir.path()).expect("open");
        for _ in 0..10 {
            store
                .keep(&vec![changes(1); 500], || changes(0))
                .expect("kept");
            let size = std::fs::read(&store.path).expect("bytes").len();
            assert!(size < 2 * ROOM_BYTES_MIN, "{size}");
        }
    }

    #[test]
    fn the_file_of_0_2_0_is_read_until_it_is_replaced() {
        let dir = tempfile::tempdir().expect("dir");
        let mut store = Store::open(dir.path()).expect("open");
        let networks = DesiredNetworks {
            revision: 7,
            networks: vec![DesiredNetwork::default()],
            hosts: Vec::new(),
        };
        let body = networks.encode_to_vec();
        let bytes = [&digest(&body)[..], &body].concat();
        std::fs::write(dir.path().join("networks/desired"), bytes).expect("written");
        assert_eq!(
            store.load().expect("read"),
            [mirror::from_complete(networks)]
        );
        store.keep(&[changes(0)], || changes(0)).expect("kept");
        assert_eq!(store.load().expect("read"), [changes(0)]);
    }
}
