//! Parses the source argument of `image import`, and derives a default image name from it.

use std::path::{Path, PathBuf};

use nube_types::Name;
use nube_types::limits::NAME_BYTES_MAX;

use crate::error::{Error, Result};
use crate::registry::Reference;

/// skopeo's and Podman's names for an image in a local file or folder.
const LOCAL: [&str; 3] = ["docker-archive:", "oci-archive:", "oci:"];
/// Their names for an image that only a container engine can read.
const ENGINES: [&str; 2] = ["docker-daemon:", "containers-storage:"];
const COMPRESSED: [&str; 10] = [
    "gz", "xz", "zst", "zstd", "bz2", "zip", "tgz", "txz", "tzst", "tbz2",
];
const CONTENT: [&str; 14] = [
    "tar", "img", "raw", "qcow2", "qcow", "vmdk", "vdi", "vhd", "vhdx", "iso", "ova", "xva", "box",
    "squashfs",
];

#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    Stdin,
    Url(String),
    Registry(Reference),
    /// A file or folder, and the tag that selects one of its container images.
    Local(PathBuf, Option<String>),
}

impl Source {
    pub fn parse(text: &str) -> Result<Self> {
        let has_scheme = |scheme: &str| {
            let start = text.get(..scheme.len());
            start.is_some_and(|start| start.eq_ignore_ascii_case(scheme))
        };
        if text == "-" {
            return Ok(Self::Stdin);
        }
        if has_scheme("https://") || has_scheme("http://") {
            return Ok(Self::Url(text.to_owned()));
        }
        if Path::new(text).exists() {
            return Ok(Self::Local(text.into(), None));
        }
        if let Some(path) = text.strip_prefix("file://") {
            return Ok(Self::Local(path.into(), None));
        }
        if let Some(rest) = LOCAL.iter().find_map(|prefix| text.strip_prefix(prefix)) {
            return Ok(match rest.split_once(':') {
                Some((path, tag)) if !Path::new(rest).exists() => {
                    Self::Local(path.into(), Some(tag.to_owned()))
                }
                _ => Self::Local(rest.into(), None),
            });
        }
        if ENGINES.iter().any(|prefix| text.starts_with(prefix)) {
            let text = format!("`{text}` is in the storage of a container engine");
            let hint = "`docker save IMAGE | cloudctl image import - --name NAME` imports it";
            return Err(Error::usage(text).hint(hint));
        }
        Ok(match Reference::from_source(text)? {
            Some(reference) => Self::Registry(reference),
            None => Self::Local(text.into(), None),
        })
    }

    pub fn name(&self) -> Result<String> {
        match self {
            Self::Stdin => {
                Err(Error::usage("standard input has no file name").hint("add --name NAME"))
            }
            Self::Url(url) => name_of_file(url),
            Self::Registry(reference) => name_of(reference.name()),
            Self::Local(path, _) => {
                // `.` is named after the folder.
                let absolute = std::path::absolute(path).unwrap_or_else(|_| path.clone());
                let file = absolute.file_name().unwrap_or_default().to_string_lossy();
                name_of(stem(&file))
            }
        }
    }
}

/// The image name that a URL or a file's name gives.
pub fn name_of_file(url: &str) -> Result<String> {
    let path = url.split(['?', '#']).next().unwrap_or(url);
    let file = path.trim_end_matches('/').rsplit('/').next();
    name_of(stem(file.unwrap_or(path)))
}

/// Removes the last extension, or for a compressed file all extensions that name a format.
fn stem(file: &str) -> &str {
    let is_in = |list: &[&str], extension: &str| list.contains(&&*extension.to_ascii_lowercase());
    let Some((mut stem, extension)) = file.rsplit_once('.') else {
        return file;
    };
    while let Some((rest, inner)) = stem.rsplit_once('.')
        && is_in(&COMPRESSED, extension)
        && (is_in(&COMPRESSED, inner) || is_in(&CONTENT, inner))
    {
        stem = rest;
    }
    stem
}

fn name_of(stem: &str) -> Result<String> {
    let letters = stem.chars().map(|letter| match letter {
        'a'..='z' | '0'..='9' | 'A'..='Z' => letter.to_ascii_lowercase(),
        _ => '-',
    });
    let name: String = letters.take(NAME_BYTES_MAX).collect();
    let name = Name::general(name.trim_matches('-')).map_err(|_| {
        Error::usage(format!("`{stem}` gives no name for an image")).hint("add --name NAME")
    })?;
    Ok(name.to_string())
}

/// Orders names as people do: `6.1.0-9` comes before `6.1.0-10`.
pub fn natural_order(name: &str) -> Vec<(u64, Vec<u8>)> {
    let parts = name
        .as_bytes()
        .chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
    let number = |part| std::str::from_utf8(part).ok()?.parse::<u64>().ok();
    parts
        .map(|part| (number(part).unwrap_or(0), part.to_vec()))
        .collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn names_lose_their_format_extensions() {
        for (source, name) in [
            ("Some_Disk.raw", "some-disk"),
            ("debian.raw.qcow2", "debian-raw"),
            ("disk.qcow2.xz", "disk"),
            ("DISK.VHD.ZIP", "disk"),
            ("disk.raw.tar.gz", "disk"),
            ("ubuntu-24.04.zip", "ubuntu-24-04"),
            ("2026-lite.img.xz", "2026-lite"),
            ("https://example.org/a/rootfs.tar.xz?x=1.2#y", "rootfs"),
            ("oci-archive:out/app.tar:1.2", "app"),
            ("docker://nginx:1.27", "nginx"),
        ] {
            let found = Source::parse(source).and_then(|source| source.name());
            assert_eq!(found.expect(source), name);
        }
    }

    #[test]
    fn transport_prefixes_are_not_hosts() {
        let local = |path: &str, tag: Option<&str>| Source::Local(path.into(), tag.map(Into::into));
        for (text, expected) in [
            ("docker-archive:out/app.tar", local("out/app.tar", None)),
            ("docker-archive:a.tar:web:1", local("a.tar", Some("web:1"))),
            ("oci:out/layout:1", local("out/layout", Some("1"))),
            ("file:///srv/none.img", local("/srv/none.img", None)),
        ] {
            assert_eq!(Source::parse(text).expect(text), expected);
        }
        let engine = Source::parse("docker-daemon:team/web:1").expect_err("no file");
        assert!(engine.render().contains("docker save"));
    }
}
