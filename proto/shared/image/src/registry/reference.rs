//! Parses image references: `docker://HOST[:PORT]/NAME[:TAG|@DIGEST]` as in skopeo and Podman, with
//! Docker's defaults for the short forms.

use std::fmt;
use std::net::IpAddr;
use std::path::Path;

use crate::error::{Error, Result};
use crate::layers::member_of;

const SCHEME: &str = "docker://";
/// The registry of short names.
const DOCKER_HUB: &str = "docker.io";
const LATEST: &str = "latest";
const TAG_BYTES_MAX: usize = 128;
const REPOSITORY_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reference {
    /// The registry's host, with the port if there is one.
    pub host: String,
    pub repository: String,
    /// A tag or a digest.
    pub which: String,
}

impl Reference {
    /// `None` if the argument names a file. Without the scheme, it is a reference only if it starts
    /// with a host and no such file exists.
    pub fn from_source(source: &str) -> Result<Option<Self>> {
        if let Some(text) = source.strip_prefix(SCHEME) {
            let parsed = Self::parse(text);
            return parsed.map(Some).ok_or_else(|| {
                Error::usage(format!("`{source}` names no image of a registry")).hint(
                    "docker://HOST[:PORT]/NAME[:TAG], as docker://docker.io/library/nginx:1.27",
                )
            });
        }
        let first = source.split('/').next().unwrap_or_default();
        let is_file = Path::new(source).exists() || Path::new(first).exists();
        Ok(Self::parse(source).filter(|reference| reference.host == first && !is_file))
    }

    fn parse(text: &str) -> Option<Self> {
        let (name, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(digest)),
            None => (text, None),
        };
        // The last colon may be that of a port.
        let (name, tag) = match name.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, Some(tag)),
            _ => (name, None),
        };
        let (host, path) = match name.split_once('/') {
            Some((host, path)) if is_host(host) => (host, path.to_owned()),
            _ => (DOCKER_HUB, name.to_owned()),
        };
        let repository = match host == DOCKER_HUB && !path.contains('/') {
            true => format!("library/{path}"),
            false => path,
        };
        let is_component = |part: &str| {
            let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'.' | b'_' | b'-');
            part.bytes().all(is_allowed) && !matches!(part, "" | "." | "..")
        };
        let is_tag_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let is_tag =
            |tag: &str| (1..=TAG_BYTES_MAX).contains(&tag.len()) && tag.bytes().all(is_tag_byte);
        let is_valid = repository.split('/').all(is_component)
            && repository.len() <= REPOSITORY_BYTES_MAX
            && tag.is_none_or(is_tag)
            && digest.is_none_or(|digest| member_of(digest).is_ok());
        is_valid.then(|| Self {
            host: host.to_owned(),
            repository,
            which: digest.or(tag).unwrap_or(LATEST).to_owned(),
        })
    }

    /// The last part of its name.
    pub fn name(&self) -> &str {
        self.repository.rsplit('/').next().unwrap_or_default()
    }

    /// The tag as an image version. Empty for a digest, which is unreadable, and for `latest`,
    /// which keeps changing.
    pub fn version(&self) -> &str {
        match self.is_digest() || self.which == LATEST {
            true => "",
            false => &self.which,
        }
    }

    pub fn is_digest(&self) -> bool {
        self.which.contains(':')
    }

    /// Where the registry listens.
    pub fn server(&self) -> &str {
        match self.host.as_str() {
            DOCKER_HUB => "registry-1.docker.io",
            host => host,
        }
    }

    /// The names under which logins to the registry are kept, as `docker login` does it.
    pub fn login_names(&self) -> Vec<&str> {
        match self.host.as_str() {
            DOCKER_HUB => vec!["https://index.docker.io/v1/", DOCKER_HUB],
            host => vec![host],
        }
    }

    /// Whether the registry is on loopback, where plain HTTP is safe.
    pub fn is_local(&self) -> bool {
        let name = match self.host.rsplit_once(':') {
            Some((name, port)) if !port.contains(']') => name,
            _ => &self.host,
        };
        let name = name.trim_start_matches('[').trim_end_matches(']');
        let address: Option<IpAddr> = name.parse().ok();
        name == "localhost" || address.is_some_and(|address| address.is_loopback())
    }
}

/// Applies Docker's rule for a host. Other first parts belong to the name.
fn is_host(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
    let looks_like_host = text == "localhost" || text.contains(['.', ':']);
    looks_like_host && text.bytes().all(is_allowed) && text.contains(|c: char| c.is_alphanumeric())
}

impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.is_digest() { '@' } else { ':' };
        let Self {
            host,
            repository,
            which,
        } = self;
        write!(f, "{host}/{repository}{separator}{which}")
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn names_mean_what_docker_means() {
        let digest = format!("sha256:{}", "ab".repeat(32));
        for (text, host, repository, which) in [
            ("docker://nginx", "docker.io", "library/nginx", "latest"),
            ("docker://acme/web:2", "docker.io", "acme/web", "2"),
            (
                "docker.io/library/nginx:1.27",
                "docker.io",
                "library/nginx",
                "1.27",
            ),
            ("localhost:5000/web", "localhost:5000", "web", "latest"),
            ("docker://localhost/web", "localhost", "web", "latest"),
            ("ghcr.io/a/b/c:V_1", "ghcr.io", "a/b/c", "V_1"),
            ("docker://[::1]:5000/web:1", "[::1]:5000", "web", "1"),
            (
                &format!("quay.io/a/b:1@{digest}"),
                "quay.io",
                "a/b",
                &digest,
            ),
        ] {
            let found = Reference::from_source(text).expect(text).expect(text);
            let expected = (host, repository, which);
            let found = (&*found.host, &*found.repository, &*found.which);
            assert_eq!(found, expected, "{text}");
        }
    }

    #[test]
    fn files_are_no_images() {
        for text in [
            "nginx",
            "nginx:1.27",
            "disk.qcow2",
            "./a.b/c",
            "../x/y",
            "src/main.rs",
        ] {
            assert_eq!(Reference::from_source(text).expect(text), None, "{text}");
        }
        for text in [
            "docker://",
            "docker://host.example/",
            "docker://host.example/../x",
            "docker://host.example/a//b",
            "docker://host.example/a?b",
            "docker://user@host.example/a",
            "docker://host.example/a:b c",
            "docker://host.example/a@sha256:12",
            "docker://Nginx",
        ] {
            let error = Reference::from_source(text).expect_err(text).render();
            assert!(error.contains("names no image"), "{error}");
        }
    }

    #[test]
    fn only_this_machine_is_local() {
        for (host, expected) in [
            ("localhost", true),
            ("localhost:5000", true),
            ("127.0.0.1:5000", true),
            ("[::1]:5000", true),
            ("[::1]", true),
            ("localhost.example:5000", false),
            ("10.0.0.1", false),
            ("127.0.0.1.example", false),
        ] {
            let reference = Reference::parse(&format!("{host}/web")).expect(host);
            assert_eq!(reference.is_local(), expected, "{host}");
        }
    }
}
