//! Remembers the controllers that responses name, so that a client outlives the ones in its
//! configuration. Configured endpoints are tried first, because the controllers' own addresses may
//! be unreachable from the client. Certificates are verified in either case.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use tonic::metadata::MetadataMap;

/// Far more than any cluster has.
pub const ENDPOINTS_MAX: usize = 64;
/// The longest name that DNS allows.
const HOST_BYTES_MAX: usize = 253;

/// `host:port`, without a scheme or a path.
pub fn check_endpoint(endpoint: &str) -> Result<(), &'static str> {
    let rule = "an endpoint has the form HOST:PORT";
    let (host, port) = endpoint.rsplit_once(':').ok_or(rule)?;
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    let is_port = nube_types::port::parse(port).is_ok();
    let is_host = !host.is_empty() && host.len() <= HOST_BYTES_MAX && host.chars().all(is_allowed);
    match is_port && is_host {
        true => Ok(()),
        false => Err(rule),
    }
}

#[derive(Debug)]
pub(crate) struct Discovery {
    file: PathBuf,
    configured: Vec<String>,
    known: Mutex<Known>,
}

/// Stored as two lines of addresses with commas.
#[derive(Debug, Default, PartialEq, Eq)]
struct Known {
    members: Vec<String>,
    /// Configured endpoints that were members once.
    removed: Vec<String>,
}

/// Returns the valid addresses of a comma-separated list.
fn list(text: &str) -> Vec<String> {
    let is_valid = |address: &&str| {
        check_endpoint(address).is_ok() && address.parse::<tonic::transport::Uri>().is_ok()
    };
    let addresses = text.split(',').filter(is_valid).take(ENDPOINTS_MAX);
    addresses.map(str::to_owned).collect()
}

impl Discovery {
    /// Each combination of endpoints and cluster has its own file in `dir`.
    pub(crate) fn open(dir: &Path, configured: &[String], cluster: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        (configured, cluster).hash(&mut hasher);
        let file = dir.join(format!("{:016x}", hasher.finish()));
        // It is only a cache, which the next response fills again.
        let text = std::fs::read_to_string(&file).unwrap_or_default();
        let mut lines = text.lines().map(list);
        let known = Known {
            members: lines.next().unwrap_or_default(),
            removed: lines.next().unwrap_or_default(),
        };
        Self {
            file,
            configured: configured.to_vec(),
            known: Mutex::new(known),
        }
    }

    fn is_configured(&self, address: &String) -> bool {
        self.configured.contains(address)
    }

    /// Returns whether a controller should answer at this address. A client that is configured with
    /// a member's own address is expected to reach the other members too.
    pub(crate) fn is_expected(&self, address: &String) -> bool {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let mut past_and_present = known.members.iter().chain(&known.removed);
        match self.is_configured(address) {
            true => !known.removed.contains(address),
            false => past_and_present.any(|member| self.is_configured(member)),
        }
    }

    /// Returns all addresses in the order in which to try them, and how many of the first are
    /// equally good. Configured ones come first, then other members, then removed ones.
    pub(crate) fn addresses(&self) -> (Vec<String>, usize) {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let (removed, mut addresses): (Vec<_>, Vec<_>) = self
            .configured
            .iter()
            .partition(|address| known.removed.contains(address));
        let preferred = if addresses.is_empty() {
            known.members.len()
        } else {
            addresses.len()
        };
        addresses.extend(
            known
                .members
                .iter()
                .filter(|address| !self.is_configured(address)),
        );
        (
            addresses.into_iter().chain(removed).cloned().collect(),
            preferred,
        )
    }

    /// Takes the cluster's members from a response's metadata, and stores them if they changed.
    pub(crate) fn learn(&self, metadata: &MetadataMap) {
        let header = metadata.get(nube_proto::CONTROLLERS_METADATA);
        let members = list(
            header
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default(),
        );
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if members.is_empty() || members == known.members {
            return;
        }
        let was_member =
            |address: &&String| known.members.contains(address) || known.removed.contains(address);
        let removed = self.configured.iter().filter(was_member);
        let removed: Vec<_> = removed
            .filter(|address| !members.contains(address))
            .cloned()
            .collect();
        let text = format!("{}\n{}\n", members.join(","), removed.join(","));
        *known = Known { members, removed };
        let temporary = self.file.with_extension(std::process::id().to_string());
        let mut private = std::fs::File::options();
        private.write(true).create(true).truncate(true).mode(0o600);
        // A client whose directory is read-only keeps to its configuration.
        let _ = std::fs::create_dir_all(self.file.parent().unwrap_or(Path::new(".")))
            .and_then(|()| private.open(&temporary)?.write_all(text.as_bytes()))
            .and_then(|()| std::fs::rename(&temporary, &self.file));
    }
}

#[cfg(test)]
mod test {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn configured_endpoints_come_first_until_they_are_removed() {
        let dir = tempfile::tempdir().expect("a directory");
        let configured = ["a:1".to_owned()];
        let after = |members: &str| {
            let mut metadata = MetadataMap::new();
            metadata.insert(
                nube_proto::CONTROLLERS_METADATA,
                members.parse().expect("ASCII"),
            );
            Discovery::open(dir.path(), &configured, "ca").learn(&metadata);
            let (all, preferred) = Discovery::open(dir.path(), &configured, "ca").addresses();
            (all.join(" "), preferred)
        };
        assert_eq!(after("private:1"), ("a:1 private:1".to_owned(), 1));
        assert_eq!(
            after("a:1,b:1,http://x/,c:1,[:1"),
            ("a:1 b:1 c:1".to_owned(), 1)
        );
        assert_eq!(after("b:1,c:1"), ("b:1 c:1 a:1".to_owned(), 2));
        assert_eq!(after(""), ("b:1 c:1 a:1".to_owned(), 2));
        assert_eq!(after("c:1,a:1"), ("a:1 c:1".to_owned(), 1));
        let file = Discovery::open(dir.path(), &configured, "ca").file;
        assert_eq!(file.metadata().expect("written").mode() & 0o777, 0o600);
        assert_eq!(
            Discovery::open(dir.path(), &configured, "other")
                .addresses()
                .0,
            configured
        );
    }
}
