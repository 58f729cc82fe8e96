//! The aliases with which `aws prepare` answers the usual lookups of images.

use std::collections::BTreeMap;

use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::{self, AwsSettings};

/// Pairs of an alias and the start of the name of the image that fits it best. An alias that is a
/// plain name answers lookups with wildcards. One that is a pattern answers lookups of an exact build.
const LOOKUPS: &[(&str, &str)] = &[
    (
        "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-x86_64",
        "amazon",
    ),
    (
        "/aws/service/ami-amazon-linux-latest/amzn2-ami-hvm-x86_64-gp2",
        "amazon",
    ),
    ("al2023-ami-2023.0.20250101.0-kernel-6.1-x86_64", "amazon"),
    ("al2023-ami-*-x86_64", "amazon"),
    ("amzn2-ami-hvm-2.0.20250101.0-x86_64-gp2", "amazon"),
    (
        "amzn2-ami-kernel-5.10-hvm-2.0.20250101.0-x86_64-gp2",
        "amazon",
    ),
    ("amzn2-ami-*-x86_64-*", "amazon"),
    (
        "/aws/service/canonical/ubuntu/server/22.04/stable/current/amd64/hvm/ebs-gp2/ami-id",
        "ubuntu-22",
    ),
    (
        "/aws/service/canonical/ubuntu/server/24.04/stable/current/amd64/hvm/ebs-gp3/ami-id",
        "ubuntu-24",
    ),
    (
        "ubuntu/images/hvm-ssd/ubuntu-focal-20.04-amd64-server-20250101",
        "ubuntu-20",
    ),
    (
        "ubuntu/images/hvm-ssd/ubuntu-jammy-22.04-amd64-server-20250101",
        "ubuntu-22",
    ),
    (
        "ubuntu/images/hvm-ssd-gp3/ubuntu-noble-24.04-amd64-server-20250101",
        "ubuntu-24",
    ),
    ("ubuntu/images/*-amd64-server-*", "ubuntu"),
    ("/aws/service/debian/release/12/latest/amd64", "debian-12"),
    ("/aws/service/debian/release/13/latest/amd64", "debian-13"),
    ("debian-12-amd64-20250101-0000", "debian-12"),
    ("debian-13-amd64-20250101-0000", "debian-13"),
    ("debian-*-amd64-*", "debian"),
];

/// Returns the names of the public VM disk images that no other project offers, the newest first.
pub async fn published(client: &Client) -> Result<Vec<String>> {
    let mut images = client
        .all("list images", v1::ListImagesRequest::default())
        .await?
        .images;
    images.retain(|image| {
        image.public
            && image.offered_by.is_empty()
            && matches!(
                image.disk_format(),
                v1::DiskFormat::Raw | v1::DiskFormat::Qcow2
            )
    });
    images.sort_by_key(|image| std::cmp::Reverse(image.created_at_ms));
    Ok(images.into_iter().map(|image| image.name).collect())
}

/// Returns the first image of this release, or else of this system, or else of any.
fn best_fit<'a>(published: &'a [String], release: &str) -> Option<&'a String> {
    let system = release.split('-').next().unwrap_or_default();
    [release, system, ""]
        .into_iter()
        .find_map(|start| published.iter().find(|name| name.starts_with(start)))
}

/// Returns the aliases to set. `chosen` replaces every target; without it, existing aliases stay.
pub fn aliases(
    old: &AwsSettings,
    published: &[String],
    chosen: Option<&String>,
) -> BTreeMap<String, String> {
    let alias = |&(alias, release): &(&str, &str)| {
        let image =
            chosen.or(best_fit(published, release).filter(|_| !old.images.contains_key(alias)))?;
        Some((alias.to_owned(), image.clone()))
    };
    LOOKUPS.iter().filter_map(alias).collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_lookup_gets_its_own_system_if_that_is_published() {
        let published = ["micro", "ubuntu-24.04", "debian-13", "debian-12"].map(str::to_owned);
        for (release, image) in [
            ("debian-12", "debian-12"),
            ("ubuntu-22", "ubuntu-24.04"),
            ("amazon", "micro"),
        ] {
            assert_eq!(
                best_fit(&published, release).map(String::as_str),
                Some(image)
            );
        }
    }
}
