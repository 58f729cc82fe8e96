//! The files of an application image: in a container, or still in a registry.

use serde::Deserialize;

use super::check;
use super::description::{Config, Descriptor, Index, Manifest, Saved};
use crate::container::Container;
use crate::digest;
use crate::error::{Context, Error, Result};
use crate::part::Part;
use crate::registry::{BlobKind, Registry};
use crate::workspace::Workspace;

/// The largest manifest that registries accept.
pub const TEXT_BYTES_MAX: usize = 4 << 20;

/// At most this many indexes may lie between the top index and a manifest.
const NESTED_INDEXES_MAX: u32 = 2;

pub struct Bundle<'a> {
    files: Container,
    /// Selects one of several images.
    tag: Option<&'a str>,
    /// The source of files that are not in the folder yet.
    registry: Option<Registry<'a>>,
}

/// The config and the layers, lowest first.
pub struct Image {
    pub config: Config,
    pub layers: Vec<Part>,
}

impl<'a> Bundle<'a> {
    /// What `docker save` has written, or an OCI layout.
    pub fn local(files: Container, tag: Option<&'a str>) -> Self {
        Self {
            files,
            tag,
            registry: None,
        }
    }

    /// Its files are fetched when they are needed.
    pub fn registry(registry: Registry<'a>) -> Self {
        Self {
            files: Container::folder(registry.directory()),
            tag: None,
            registry: Some(registry),
        }
    }

    /// Selects the image and opens its layers by Docker's `manifest.json` or the OCI index.
    pub fn image(&self, work: &Workspace<'_>) -> Result<Image> {
        if self.registry.is_none() && self.files.has("manifest.json") {
            let saved: Vec<Saved> = self.parse(work, "manifest.json")?;
            let saved = Saved::choose(&saved, self.tag)?;
            let config: Config = self.parse(work, &saved.config)?;
            config.check_platform()?;
            let layers = saved.layers.iter().map(|layer| self.file(work, layer));
            let layers = layers.collect::<Result<_>>()?;
            return Ok(Image { config, layers });
        }
        let index: Index = match &self.registry {
            Some(registry) => registry.index()?,
            None => self.parse(work, "index.json")?,
        };
        let manifest = self.manifest(work, index.choose(self.tag)?, 0)?;
        let config = self.read_verified(work, BlobKind::Config, &manifest.config)?;
        let config: Config = serde_json::from_slice(&config).context("the image's config")?;
        // Check before downloading the layers.
        config.check_platform()?;
        let layers = manifest.layers.iter();
        let layers = layers.map(|layer| self.blob(work, BlobKind::Layer, layer));
        let layers = layers.collect::<Result<_>>()?;
        Ok(Image { config, layers })
    }

    /// Reads a manifest, following nested indexes such as one that lists architectures.
    fn manifest(
        &self,
        work: &Workspace<'_>,
        descriptor: &Descriptor,
        depth: u32,
    ) -> Result<Manifest> {
        let text = self.read_verified(work, BlobKind::Manifest, descriptor)?;
        match serde_json::from_slice::<Index>(&text) {
            Ok(next) if depth < NESTED_INDEXES_MAX => {
                self.manifest(work, next.choose(None)?, depth + 1)
            }
            _ => serde_json::from_slice(&text).context("the image's manifest"),
        }
    }

    /// Opens a blob, and checks its size against the descriptor.
    fn blob(&self, work: &Workspace<'_>, what: BlobKind, descriptor: &Descriptor) -> Result<Part> {
        let member = member_of(&descriptor.digest)?;
        if let Some(registry) = &self.registry {
            registry.fetch(what, descriptor, &member)?;
        }
        let file = self.file(work, &member)?;
        let actual = file.len();
        let wanted = descriptor.size;
        match actual == wanted {
            true => Ok(file),
            false => Err(Error::failed(format!(
                "{file} has {actual} bytes, and its image says {wanted}"
            ))
            .hint("save or copy the image again")),
        }
    }

    /// Reads a manifest, an index or a config into memory, and verifies its digest.
    fn read_verified(
        &self,
        work: &Workspace<'_>,
        what: BlobKind,
        descriptor: &Descriptor,
    ) -> Result<Vec<u8>> {
        let file = self.blob(work, what, descriptor)?;
        let text = file.text(TEXT_BYTES_MAX)?;
        check(&descriptor.digest, &digest::sha256(&text), &file)?;
        Ok(text)
    }

    fn parse<T: for<'b> Deserialize<'b>>(&self, work: &Workspace<'_>, member: &str) -> Result<T> {
        let file = self.file(work, member)?;
        serde_json::from_slice(&file.text(TEXT_BYTES_MAX)?).context(&file)
    }

    fn file(&self, work: &Workspace<'_>, member: &str) -> Result<Part> {
        let file = self.files.linked(work, member)?.ok_or_else(|| {
            Error::failed(format!("the image lacks `{member}`, which it refers to"))
                .hint("save or copy the image again")
        })?;
        Ok(file.named(format!("`{member}`")))
    }
}

/// The path of a blob in an OCI layout.
pub fn member_of(digest: &str) -> Result<String> {
    match nube_types::digest::parse(digest) {
        // Registries and layouts use only the canonical form.
        Ok(hex) if digest.strip_prefix("sha256:") == Some(&hex) => {
            Ok(format!("blobs/sha256/{hex}"))
        }
        _ => Err(Error::failed(format!("`{digest}` is not a SHA-256 digest"))),
    }
}
