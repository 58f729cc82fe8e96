//! The JSON metadata of Docker and OCI images: indexes, manifests and configs.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::error::{Error, Result};

/// An error lists at most this many tags or platforms.
const LISTED_NAMES_MAX: usize = 20;

/// An entry of the `manifest.json` that `docker save` writes.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Saved {
    pub config: String,
    pub layers: Vec<String>,
    #[serde(default)]
    pub repo_tags: Option<Vec<String>>,
}

/// A list of manifests, for example one per architecture.
#[derive(Deserialize)]
pub struct Index {
    pub manifests: Vec<Descriptor>,
}

/// A file of an image, named by its content.
#[derive(Debug, Clone, Deserialize)]
pub struct Descriptor {
    pub digest: String,
    pub size: u64,
    pub platform: Option<Platform>,
    #[serde(default)]
    pub annotations: Option<BTreeMap<String, String>>,
}

#[derive(Debug, Clone, Deserialize)]
pub struct Platform {
    pub architecture: String,
    pub os: String,
}

#[derive(Deserialize)]
pub struct Manifest {
    pub config: Descriptor,
    pub layers: Vec<Descriptor>,
}

#[derive(Deserialize)]
pub struct Config {
    pub architecture: String,
    pub os: String,
    #[serde(default)]
    pub config: Option<Process>,
    pub rootfs: RootFs,
}

#[derive(Deserialize)]
pub struct RootFs {
    /// Digests of the uncompressed layers.
    pub diff_ids: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Process {
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    pub env: Option<Vec<String>>,
    pub user: String,
    pub working_dir: String,
    pub stop_signal: String,
    pub exposed_ports: Option<BTreeMap<String, IgnoredAny>>,
    pub volumes: Option<BTreeMap<String, IgnoredAny>>,
}

impl Process {
    /// Returns the volumes and the working directory, which Docker creates if no layer has them.
    pub fn directories(&self) -> Vec<String> {
        let volumes = self.volumes.iter().flat_map(BTreeMap::keys);
        volumes.chain([&self.working_dir]).cloned().collect()
    }
}

/// Whether an image with these names is the one that the user asked for, if any.
fn matches_tag<'a>(mut names: impl Iterator<Item = &'a String>, tag: Option<&str>) -> bool {
    let Some(tag) = tag else { return true };
    // `1.2`, `web:1.2` and `web` may be short for `docker.io/library/web:1.2` or `web:latest`.
    let endings = [
        format!("/{tag}"),
        format!(":{tag}"),
        format!("/{tag}:latest"),
    ];
    names.any(|name| {
        endings
            .iter()
            .any(|ending| format!("/{name}").ends_with(ending))
    })
}

/// Returns the error for a tag that selects no image or several, with the names to choose from.
fn no_unique_image<'a>(
    count: usize,
    names: impl Iterator<Item = &'a String>,
    prefix: &str,
) -> Error {
    let error = Error::failed(match count {
        0 => "no image has this tag".to_owned(),
        count => format!("there are {count} images"),
    });
    let error = names.take(LISTED_NAMES_MAX).fold(error, Error::detail);
    error.hint(format!("choose one as {prefix}:PATH:TAG"))
}

impl Saved {
    /// Selects the image with the tag. Several matches are fine if they have the same config.
    pub fn choose<'a>(images: &'a [Self], tag: Option<&str>) -> Result<&'a Self> {
        let names = |saved: &'a Self| saved.repo_tags.iter().flatten();
        let tagged = images.iter().filter(|saved| matches_tag(names(saved), tag));
        match &tagged.collect::<Vec<_>>()[..] {
            [first, rest @ ..] if rest.iter().all(|saved| saved.config == first.config) => {
                Ok(first)
            }
            tagged => Err(no_unique_image(
                tagged.len(),
                images.iter().flat_map(names),
                "docker-archive",
            )),
        }
    }
}

impl Descriptor {
    fn names(&self) -> impl Iterator<Item = &String> {
        let keys = [
            "org.opencontainers.image.ref.name",
            "io.containerd.image.name",
        ];
        keys.into_iter()
            .filter_map(|key| self.annotations.as_ref()?.get(key))
    }
}

fn is_host_platform(architecture: &str, os: &str) -> bool {
    (architecture, os) == ("amd64", "linux")
}

impl Index {
    /// Selects the manifest for linux/amd64.
    pub fn choose(&self, tag: Option<&str>) -> Result<&Descriptor> {
        let tagged = self
            .manifests
            .iter()
            .filter(|manifest| matches_tag(manifest.names(), tag));
        let tagged: Vec<_> = tagged.collect();
        let fits = |descriptor: &&Descriptor| match &descriptor.platform {
            Some(platform) => is_host_platform(&platform.architecture, &platform.os),
            None => true,
        };
        let fitting: Vec<_> = tagged.iter().copied().filter(fits).collect();
        let all_names = self.manifests.iter().flat_map(Descriptor::names);
        // One image may have several tags. One architecture may have several variants, without
        // tags and the usual one first.
        let is_same = |first: &Descriptor, other: &Descriptor| {
            let is_variant = other.platform.is_some() && first.names().eq(other.names());
            is_variant || other.digest == first.digest
        };
        match &fitting[..] {
            [first, rest @ ..] if rest.iter().all(|other| is_same(first, other)) => Ok(first),
            _ if !fitting.is_empty() || tagged.is_empty() => {
                Err(no_unique_image(fitting.len(), all_names, "oci"))
            }
            _ => {
                let platforms = self
                    .manifests
                    .iter()
                    .flat_map(|manifest| &manifest.platform);
                let names = platforms
                    .map(|platform| format!("{} on {}", platform.os, platform.architecture));
                let names: Vec<String> = names.take(LISTED_NAMES_MAX).collect();
                Err(Error::failed("the image is for other platforms")
                    .detail(format!("it is for {}", names.join(", ")))
                    .hint("hosts here are linux on amd64"))
            }
        }
    }
}

impl Config {
    pub fn check_platform(&self) -> Result<()> {
        if is_host_platform(&self.architecture, &self.os) {
            return Ok(());
        }
        let text = format!("the image is for {} on {}", self.os, self.architecture);
        Err(Error::failed(text).hint("hosts here are linux on amd64"))
    }
}
