//! Stores and rotates this host's WireGuard keys. They persist across agent restarts, so traffic
//! flows even while no controller can distribute new ones.
//!
//! ```text
//!  current, for a day ─► the next key is generated and published, but not used
//!                     ─► the leader's list shows both, so other hosts receive them
//!                     ─► a while later the next key becomes current; the old one is dropped
//! ```

use std::io;
use std::path::{Path, PathBuf};

use nube_os::durable;
use serde::{Deserialize, Serialize};

use crate::network::wireguard::key::{PrivateKey, PublicKeys};

/// How long a key is used. It only authenticates: WireGuard's session keys last two minutes. The
/// lifetime bounds how long a stolen key is useful.
const LIFE_S: u64 = 24 * 60 * 60;

#[derive(Debug)]
pub struct OwnKeys {
    path: PathBuf,
    kept: Stored,
    /// The leader's list showed the next key at the previous check.
    is_listed: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Stored {
    current: PrivateKey,
    next: Option<PrivateKey>,
    /// When the current key came into use, in Unix seconds.
    since_s: u64,
}

impl OwnKeys {
    /// Reads the keys from `data_dir/networks`, which must exist, or generates the first one.
    pub fn open(data_dir: &Path, now_s: u64) -> io::Result<Self> {
        let path = data_dir.join("networks").join("keys.json");
        let kept = match std::fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).ok(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if let Some(kept) = kept {
            let is_listed = false;
            return Ok(Self {
                path,
                kept,
                is_listed,
            });
        }
        // First start, or a damaged file. Other hosts get the new key through the handshake.
        let first = Stored {
            current: PrivateKey::draw()?,
            next: None,
            since_s: now_s,
        };
        let mut keys = Self {
            path,
            kept: first.clone(),
            is_listed: false,
        };
        keys.keep(first)?;
        Ok(keys)
    }

    pub fn current(&self) -> &PrivateKey {
        &self.kept.current
    }

    pub fn public(&self) -> PublicKeys {
        PublicKeys {
            current: self.kept.current.public(),
            next: self.kept.next.as_ref().map(PrivateKey::public),
        }
    }

    /// Advances the rotation if a step is due; call it once a minute. `shown` is this host's entry
    /// in the leader's latest list. The next key is used once two consecutive calls have seen it
    /// there, by which time the other hosts have it too.
    pub fn renew(&mut self, now_s: u64, shown: Option<&PublicKeys>) -> io::Result<bool> {
        let is_listed = shown == Some(&self.public());
        let was_listed = std::mem::replace(&mut self.is_listed, is_listed);
        let mut kept = self.kept.clone();
        match kept.next.take() {
            // Also rotates after a clock jump; too early does no harm.
            None if now_s.abs_diff(kept.since_s) < LIFE_S => return Ok(false),
            None => kept.next = Some(PrivateKey::draw()?),
            Some(_) if !(is_listed && was_listed) => return Ok(false),
            Some(next) => (kept.current, kept.since_s) = (next, now_s),
        }
        self.keep(kept)?;
        self.is_listed = false;
        Ok(true)
    }

    fn keep(&mut self, kept: Stored) -> io::Result<()> {
        durable::replace(&self.path, &serde_json::to_vec(&kept)?, 0o600)?;
        self.kept = kept;
        Ok(())
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_key_is_used_only_after_it_was_published() {
        let dir = tempfile::tempdir().expect("dir");
        std::fs::create_dir(dir.path().join("networks")).expect("made");
        let open = || OwnKeys::open(dir.path(), 0).expect("open");
        let mut keys = open();
        let first = keys.public();
        assert_eq!(first.next, None);
        assert!(!keys.renew(LIFE_S - 1, Some(&first)).expect("young"));
        assert!(keys.renew(LIFE_S, Some(&first)).expect("old"));
        let both = keys.public();
        assert_eq!(both.current, first.current, "still in use");
        // No controller answers, or it knows only the old one.
        for shown in [None, Some(&first), Some(&both), None, Some(&both)] {
            assert!(!keys.renew(LIFE_S, shown).expect("waits"), "{shown:?}");
        }
        let mut keys = open();
        assert_eq!(keys.public(), both, "also after a restart");
        assert!(!keys.renew(LIFE_S, Some(&both)).expect("once"));
        assert!(keys.renew(LIFE_S, Some(&both)).expect("twice"));
        assert_eq!(Some(keys.public().current), both.next);
        assert_eq!(keys.public().next, None);
        assert!(!keys.renew(LIFE_S + 1, Some(&both)).expect("young again"));
        assert_eq!(open().current(), keys.current());
    }

    #[test]
    fn the_file_is_for_this_user_alone_and_a_damaged_one_is_replaced() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("dir");
        std::fs::create_dir(dir.path().join("networks")).expect("made");
        let first = OwnKeys::open(dir.path(), 0).expect("open").public();
        let path = dir.path().join("networks/keys.json");
        let mode = std::fs::metadata(&path)
            .expect("a file")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
        std::fs::write(&path, "{}").expect("damaged");
        let second = OwnKeys::open(dir.path(), 0).expect("open").public();
        assert_ne!(first, second);
        assert_eq!(OwnKeys::open(dir.path(), 0).expect("open").public(), second);
    }
}
