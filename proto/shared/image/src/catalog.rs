//! The catalog of vendors' cloud images, and the lookup of an image's current file and checksum.
//! `deploy/config/catalog.toml` is built in, and describes the format.

use std::collections::BTreeMap;

use nube_disk::boot::Firmware;
use nube_disk::checksums::{self, Checksum};
use nube_proto::{image, v1};
use serde::{Deserialize, Serialize};

use crate::download::{self, TIMEOUTS};
use crate::error::{Error, Result};
use crate::options::Options;
use crate::progress::Progress;
use crate::source::natural_order;

const BUILT_IN: &str = include_str!("../../../../deploy/config/catalog.toml");
/// The operator's file, which extends the built-in catalog if it exists.
pub const OPERATORS_FILE: &str = "/etc/nube/catalog.toml";
/// The size limit of a directory's index and of a list of checksums.
const TEXT_BYTES_MAX: u64 = 8 << 20;
/// An image's version is this many digits of the vendor's checksum.
const VERSION_DIGITS: usize = 12;

/// The images that can be pulled by name, and the mirrors that serve them.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Catalog {
    #[serde(default)]
    mirrors: BTreeMap<String, String>,
    #[serde(default)]
    images: BTreeMap<String, Entry>,
}

/// One image of the catalog.
#[derive(Debug, Clone, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    #[serde(default)]
    pub title: String,
    mirror: String,
    #[serde(default)]
    directory: String,
    pub file: String,
    checksums: String,
    pub user: String,
    firmware: Option<Boot>,
    datasource: Option<Datasource>,
    /// The least memory that the image boots with.
    #[serde(default)]
    pub memory_mib: u64,
}

#[derive(Debug, Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
enum Boot {
    #[serde(alias = "BIOS")]
    Bios,
    #[serde(alias = "UEFI")]
    Uefi,
}

#[derive(Debug, Clone, Copy, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Datasource {
    Nocloud,
    NocloudNet,
    ConfigDrive,
    Ec2,
}

/// The file that a catalog name stands for today.
pub struct Release {
    pub url: String,
    /// The start of the checksum, so the same file always has the same version.
    pub version: String,
    pub options: Options,
}

impl Catalog {
    /// Returns the built-in catalog, extended by each of `files` in turn. A file is a pair of its
    /// name and its text.
    pub fn load(files: &[(String, String)]) -> Result<Self> {
        let mut catalog = Self::default();
        let files = files
            .iter()
            .map(|(name, text)| (name.as_str(), text.as_str()));
        for (name, text) in [("the built-in catalog", BUILT_IN)]
            .into_iter()
            .chain(files)
        {
            let invalid = |problem: &str| {
                let hint = "correct the file; the manual's page on guest systems shows the format";
                let error = Error::failed(format!("`{name}` is not an image catalog"));
                problem.lines().fold(error.hint(hint), Error::detail)
            };
            let extension: Self =
                toml::from_str(text).map_err(|error| invalid(&error.to_string()))?;
            let earlier_mirrors = Vec::from_iter(catalog.mirrors.keys().cloned());
            catalog.mirrors.extend(extension.mirrors);
            catalog.images.extend(extension.images);
            catalog
                .check(&earlier_mirrors)
                .map_err(|rule| invalid(&rule))?;
        }
        Ok(catalog)
    }

    /// Returns the first mistake. `earlier_mirrors` are the mirrors that earlier files defined.
    fn check(&self, earlier_mirrors: &[String]) -> Result<(), String> {
        for (name, url) in &self.mirrors {
            let scheme = url
                .trim()
                .split_once("://")
                .map(|(scheme, _)| scheme.to_ascii_lowercase());
            if !matches!(scheme.as_deref(), Some("http" | "https")) {
                return Err(format!(
                    "mirrors.{name}: `{url}` is not an http or https URL"
                ));
            }
            // With a misspelt name, images would silently come from the vendor.
            if !earlier_mirrors.contains(name)
                && self.images.values().all(|entry| entry.mirror != *name)
            {
                let known = earlier_mirrors.join(", ");
                return Err(format!(
                    "mirrors.{name}: no image uses it; there are {known}"
                ));
            }
        }
        for (name, entry) in &self.images {
            let checked = image::check_name(name).and_then(|_| image::check_user(&entry.user));
            checked.map_err(|(field, rule)| format!("images.{name}: {field}: {rule}"))?;
            if !self.mirrors.contains_key(&entry.mirror) {
                return Err(format!(
                    "images.{name}: `{}` is not in [mirrors]",
                    entry.mirror
                ));
            }
        }
        Ok(())
    }

    /// Returns the images ordered by name, and by release within a vendor.
    pub fn entries(&self) -> Vec<(&str, &Entry)> {
        let mut entries = Vec::from_iter(
            self.images
                .iter()
                .map(|(name, entry)| (name.as_str(), entry)),
        );
        entries.sort_by_key(|(name, _)| natural_order(name));
        entries
    }

    /// Looks an image up by name. Spellings such as `Ubuntu 24.04` and `ubuntu:24.04` match too.
    pub fn find(&self, typed: &str) -> Option<(&str, &Entry)> {
        let normalized = |name: &str| {
            name.trim()
                .replace([' ', ':', '/', '_'], "-")
                .to_lowercase()
        };
        self.entries()
            .into_iter()
            .find(|(name, _)| normalized(name) == normalized(typed))
    }

    /// Returns the URL of an image's directory, with a slash at its end.
    pub fn directory(&self, entry: &Entry) -> String {
        let mirror = self.mirrors.get(&entry.mirror).map_or("", |url| url.trim());
        let url = format!(
            "{}/{}",
            mirror.trim_end_matches('/'),
            entry.directory.trim_matches('/')
        );
        format!("{}/", url.trim_end_matches('/'))
    }

    /// Asks the mirror for the file's name and checksum.
    pub fn release(&self, entry: &Entry, progress: &dyn Progress) -> Result<Release> {
        let directory = self.directory(entry);
        let not_on_mirror = |message: String| {
            Error::failed(message).hint(
                "the release may have ended, or the mirror may lack it; see `cloudctl image \
                 catalog`, or name another mirror with --catalog",
            )
        };
        let get = |name: &str| {
            let url = format!("{directory}{name}");
            fetch(&url, progress)?
                .ok_or_else(|| not_on_mirror(format!("the mirror has no `{url}`")))
        };
        let has_pattern = entry.file.contains('*') || entry.checksums.contains('*');
        let index = has_pattern
            .then(|| get(""))
            .transpose()?
            .unwrap_or_default();
        let resolve = |name: &str| match name.contains('*') {
            true => newest_match(&String::from_utf8_lossy(&index), name)
                .ok_or_else(|| not_on_mirror(format!("`{directory}` lists no `{name}`"))),
            false => Ok(name.to_owned()),
        };
        let file = resolve(&entry.file)?;
        let list = resolve(&entry.checksums.replace("{file}", &file))?;
        let checksum = checksums::find(&get(&list)?, &file);
        let absent = || not_on_mirror(format!("`{directory}{list}` has no checksum of `{file}`"));
        let checksum = checksum.ok_or_else(absent)?;
        Ok(Release {
            url: format!("{directory}{file}"),
            version: checksum.digest.chars().take(VERSION_DIGITS).collect(),
            options: entry.options(checksum),
        })
    }
}

impl Entry {
    fn options(&self, checksum: Checksum) -> Options {
        Options {
            user: Some(self.user.clone()),
            firmware: self.firmware.map(|firmware| match firmware {
                Boot::Bios => Firmware::Bios,
                Boot::Uefi => Firmware::Uefi,
            }),
            datasource: self.datasource.map(|datasource| match datasource {
                Datasource::Nocloud => v1::Datasource::Nocloud,
                Datasource::NocloudNet => v1::Datasource::NocloudNet,
                Datasource::ConfigDrive => v1::Datasource::ConfigDrive,
                Datasource::Ec2 => v1::Datasource::Ec2,
            }),
            checksum: Some(checksum),
            ..Options::default()
        }
    }
}

/// Downloads a small file. Returns `None` if the server does not have it.
fn fetch(url: &str, progress: &dyn Progress) -> Result<Option<Vec<u8>>> {
    let agent = download::agent(
        url.to_ascii_lowercase().starts_with("https"),
        None,
        TIMEOUTS,
    )?;
    let name = format!("`{url}`");
    download::with_retries(TIMEOUTS, &name, progress, || {
        let mut response = agent.get(url).call()?;
        match response.status().as_u16() {
            200 => download::text(&mut response, TEXT_BYTES_MAX).map(Some),
            404 | 410 => Ok(None),
            status => Err(download::refusal(&name, status)),
        }
    })
}

/// Returns the name in a directory's index that matches `pattern` and has the highest version. A
/// `*` matches digits and dots only, so that it never picks another variant.
fn newest_match(index: &str, pattern: &str) -> Option<String> {
    let is_version = |character: char| character.is_ascii_digit() || character == '.';
    let matches = |name: &&str| {
        let mut parts = pattern.split('*');
        let start = name.strip_prefix(parts.next().unwrap_or_default());
        let rest = parts.fold(start, |rest, part| {
            // The text before the next literal part is what the `*` matches.
            let (version, rest) = match part {
                "" => (rest?, ""),
                part => rest?.split_once(part)?,
            };
            version.chars().all(is_version).then_some(rest)
        });
        rest == Some("")
    };
    let names = index
        .split(|character: char| !character.is_ascii_alphanumeric() && !"._-+".contains(character));
    names
        .filter(matches)
        .max_by_key(|name| natural_order(name))
        .map(str::to_owned)
}

#[cfg(test)]
mod test {
    use super::*;

    fn load(text: &str) -> Result<Catalog> {
        Catalog::load(&[("own.toml".to_owned(), text.to_owned())])
    }

    #[test]
    fn a_file_replaces_a_mirror_and_keeps_its_images() {
        let catalog = load("[mirrors]\nubuntu = 'http://mirror.example/ubuntu/'").expect("valid");
        let (name, entry) = catalog.find("Ubuntu:24.04").expect("listed");
        assert_eq!((name, entry.user.as_str()), ("ubuntu-24.04", "ubuntu"));
        let expected = "http://mirror.example/ubuntu/releases/noble/release/";
        assert_eq!(catalog.directory(entry), expected);
    }

    #[test]
    fn a_mistake_names_its_key() {
        let image = "[images.a]\nfile = 'f'\nchecksums = 'c'\n";
        for (text, expected) in [
            (
                "[mirrors]\nubunto = 'http://a'".to_owned(),
                "mirrors.ubunto: no image uses it",
            ),
            (
                "[mirrors]\nubuntu = '/srv'".to_owned(),
                "`/srv` is not an http",
            ),
            (
                format!("{image}user = 'u'\nmirror = 'x'"),
                "`x` is not in [mirrors]",
            ),
            (
                format!("{image}user = 'a b'\nmirror = 'debian'"),
                "images.a: user",
            ),
            (format!("{image}mirror = 'debian'"), "missing field `user`"),
        ] {
            let message = load(&text).expect_err(&text).render();
            assert!(
                message.contains("own.toml") && message.contains(expected),
                "{message}"
            );
        }
    }

    #[test]
    fn the_highest_version_of_the_same_variant_is_chosen() {
        let names = [
            "a-3.9-x-r0.img",
            "a-3.10-x-r0.img",
            "a-3.10-x-r2.img",
            "a-3.11-metal-x-r0.img",
            "a-3.12-x-r0.img.asc",
        ];
        let index = String::from_iter(
            names.map(|name| format!("<a href=\"./{name}\">{name:.9}..&gt;</a>\n")),
        );
        assert_eq!(
            newest_match(&index, "a-3.*-x-r*.img").as_deref(),
            Some("a-3.10-x-r2.img")
        );
        assert_eq!(newest_match(&index, "b-*"), None);
    }
}
