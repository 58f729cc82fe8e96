//! Pulls images from registries with the OCI distribution protocol.
//!
//! ```text
//! reference ─► login ─► manifest ─► config, layers: each into the cache, by its digest
//! ```
//!
//! The registry is untrusted: each file must match the digest and size in its descriptor. Downloads
//! are kept until the image is registered, so an interrupted import resumes.

mod login;
mod reference;
mod session;

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use nube_types::limits::IMAGE_FILE_BYTES_MAX;

pub use self::reference::Reference;

use self::session::Session;
use crate::download::{self, Download, RemoteFile, TIMEOUTS, Timeouts};
use crate::error::{Context, Error, Kind, Result};
use crate::layers::description::{Descriptor, Index};
use crate::layers::{TEXT_BYTES_MAX, check, member_of};
use crate::options::Options;
use crate::progress::Progress;
use crate::{cache, digest};

const SHA256_HEX_DIGITS: usize = 64;
/// Progress messages name a layer by this many digits of its digest.
const LABEL_DIGITS: usize = 12;

/// An image that is being fetched.
pub struct Registry<'a> {
    session: Session,
    reference: Reference,
    directory: PathBuf,
    timeouts: Timeouts,
    progress: &'a dyn Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BlobKind {
    Manifest,
    Config,
    Layer,
}

impl<'a> Registry<'a> {
    /// Sends no request yet. Locks the image's cache directory until the `Download` is dropped.
    pub fn open(
        reference: &Reference,
        options: &Options,
        progress: &'a dyn Progress,
    ) -> Result<(Self, Download)> {
        let login = match &options.login {
            Some(login) => Some(login.clone()),
            None => login::stored(reference)?,
        };
        let is_plain = reference.is_local() || options.plain_http;
        let session = Session::new(reference.clone(), login, is_plain, TIMEOUTS)?;
        let name = download::name(&reference.to_string());
        let directory = cache::directory()?.join(format!("{name}.layers"));
        fs::create_dir_all(directory.join("blobs/sha256")).context(directory.display())?;
        let lock = File::open(&directory).context(directory.display())?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let text = format!("`{reference}` is being imported already");
                return Err(Error::new(Kind::Conflict, text).hint("wait for it to finish"));
            }
            Err(TryLockError::Error(error)) => return Err(error).context(directory.display()),
        }
        // The cache sweep goes by modification time.
        let touched = lock.set_modified(std::time::SystemTime::now());
        touched.context(directory.display())?;
        let registry = Self {
            session,
            reference: reference.clone(),
            directory: directory.clone(),
            timeouts: TIMEOUTS,
            progress,
        };
        Ok((registry, Download::locked(directory, lock)))
    }

    /// Returns the cache directory, which is an OCI layout without its index.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Resolves the reference, and returns an index with the resulting manifest.
    pub fn index(&self) -> Result<Index> {
        let which = &self.reference.which;
        let name = self.reference.to_string();
        let text = download::with_retries(self.timeouts, &name, self.progress, || {
            let mut response = self.session.get("manifests", which, |request| request)?;
            match response.status().as_u16() {
                200 => download::text(&mut response, TEXT_BYTES_MAX as u64),
                status => Err(download::refusal(&self.reference, status)),
            }
        })?;
        let actual = digest::sha256(&text);
        if self.reference.is_digest() {
            check(which, &actual, format!("`{name}`"))?;
        }
        let digest = format!("sha256:{actual}");
        self.progress
            .print(&format!("{}: {digest}", self.reference));
        let path = self.directory.join(member_of(&digest)?);
        fs::write(&path, &text).context(path.display())?;
        let top = Descriptor {
            digest,
            size: text.len() as u64,
            platform: None,
            annotations: Default::default(),
        };
        Ok(Index {
            manifests: vec![top],
        })
    }

    /// Downloads a blob into the directory, unless it is already there.
    pub fn fetch(&self, what: BlobKind, wanted: &Descriptor, member: &str) -> Result<()> {
        let path = self.directory.join(member);
        if path.exists() {
            return Ok(());
        }
        let Descriptor {
            digest: name, size, ..
        } = wanted;
        if *size > IMAGE_FILE_BYTES_MAX {
            let text = format!("`{name}` is larger than {IMAGE_FILE_BYTES_MAX} bytes");
            return Err(Error::failed(text));
        }
        let kind = match what {
            BlobKind::Manifest => "manifests",
            BlobKind::Config | BlobKind::Layer => "blobs",
        };
        let layer_label = format!(
            "layer {}",
            &member[member.len() - SHA256_HEX_DIGITS..][..LABEL_DIGITS]
        );
        let unfinished = path.with_extension("part");
        let wanted = RemoteFile {
            name: &format!("`{name}` of {}", self.reference.host),
            label: if what == BlobKind::Layer {
                &layer_label
            } else {
                "description"
            },
            bytes_max: *size,
            timeouts: self.timeouts,
            send: &|rest| {
                self.session
                    .get(kind, name, |request| rest.add_headers(request))
            },
        };
        download::receive(&wanted, &unfinished, self.progress)?;
        let (found, len) = digest::of_file(&unfinished)?;
        if len != *size || name.strip_prefix("sha256:") != Some(&found) {
            fs::remove_file(&unfinished).context(unfinished.display())?;
            let text = format!("{} sends something else than `{name}`", self.reference.host);
            return Err(Error::failed(text)
                .detail(format!("wanted: {size} bytes"))
                .detail(format!("came:   {len} bytes, sha256:{found}"))
                .hint("contact the registry's operator"));
        }
        fs::rename(&unfinished, &path).context(path.display())?;
        if what == BlobKind::Layer {
            self.progress.print(&format!("{layer_label}: {size} bytes"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod test {
    use std::io::Write;
    use std::net::TcpListener;
    use std::time::Duration;

    use super::*;

    /// A server that sends `begin` to each client, then stalls without closing the connection.
    fn silent(begin: &'static str) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        std::thread::spawn(move || {
            let mut open = Vec::new();
            for socket in listener.incoming() {
                let mut socket = socket.expect("a connection");
                // The client may have left already.
                let _ = socket.write_all(begin.as_bytes());
                open.push(socket);
            }
        });
        address.to_string()
    }

    #[test]
    fn a_stalled_registry_fails_with_a_clear_error() {
        let directory = tempfile::tempdir().expect("a directory");
        let progress = crate::progress::Silent;
        let timeouts = Timeouts {
            silence_max: Duration::from_millis(30),
            pause: Duration::ZERO,
        };
        let half = "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n{";
        // Stalls before the first byte, during the TLS handshake, and in the middle of a response.
        for (begin, is_plain) in [("", true), ("", false), (half, true)] {
            let source = format!("docker://{}/web:1", silent(begin));
            let reference = Reference::from_source(&source)
                .expect("a name")
                .expect("an image");
            let registry = Registry {
                session: Session::new(reference.clone(), None, is_plain, timeouts)
                    .expect("a client"),
                reference,
                directory: directory.path().to_owned(),
                timeouts,
                progress: &progress,
            };
            let error = registry.index().err().expect("nothing came");
            assert_eq!(error.kind, Kind::Unavailable);
            let message = error.message;
            assert!(
                message.contains("cannot download") && message.contains("the server is silent"),
                "{message}"
            );
        }
    }
}
