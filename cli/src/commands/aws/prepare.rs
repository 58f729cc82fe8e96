//! `aws prepare` and `aws alias`: the operator's settings for AWS tools.

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::text::escape;
use nube_proto::v1::{self, AwsSettings, InstanceKind};

use super::args::{AliasKind, Prepare};
use crate::commands::{App, whoami};

/// Each with the GiB of its size `large`, and the sizes that it has.
const FAMILIES: [(&str, u64, &[&str]); 7] = [
    ("t2", 8, SIZES),
    ("t3", 8, SIZES),
    ("t3a", 8, SIZES),
    ("m5", 8, LARGE),
    ("m6i", 8, LARGE),
    ("c5", 4, LARGE),
    ("c6i", 4, LARGE),
];
/// Each has half the memory of the one before.
const SIZES: &[&str] = &["xlarge", "large", "medium", "small", "micro", "nano"];
const LARGE: &[&str] = &["xlarge", "large"];
/// With the accounts of Amazon, Canonical and Debian.
const OWNERS: [&str; 4] = ["amazon", "137112412989", "099720109477", "136693071363"];
const PARAMETERS: [&str; 2] = [
    "al2023-ami-kernel-default-x86_64",
    "amzn2-ami-hvm-x86_64-gp2",
];

async fn current(client: &Client) -> Result<AwsSettings> {
    client
        .call("show AWS settings", v1::GetAwsSettingsRequest {})
        .await
}

async fn update(client: &Client, settings: AwsSettings) -> Result<AwsSettings> {
    let request = v1::UpdateAwsSettingsRequest {
        request_id: client.request_id(),
        settings: Some(settings),
    };
    client.call("change AWS settings", request).await
}

fn show(app: &App, it: &AwsSettings) -> Result<()> {
    let mut text = String::new();
    for (kind, all) in [
        ("zone", &it.zones),
        ("owner", &it.owners),
        ("image", &it.images),
    ] {
        text.extend(
            all.iter().map(|(alias, target)| {
                format!("{kind:5}  {} is {}\n", escape(alias), escape(target))
            }),
        );
    }
    text += match it.public_default_subnets() {
        true => "default subnets give public addresses, which are billed\n",
        false => "default subnets give no public addresses\n",
    };
    if !it.zones.is_empty() && !it.lists_zone_aliases() {
        text += "zone aliases work, but lists have the zones' own names; see `aws prepare --list-zone-aliases`\n";
    }
    app.output.message(it, |_| text)
}

/// Each alias gets the smallest type with at least the memory of AWS's.
async fn alias_types(client: &Client, types: &[v1::InstanceType]) -> Result<()> {
    let (mut added, mut left) = (0, Vec::new());
    for (family, gib, sizes) in FAMILIES {
        for (step, size) in sizes.iter().enumerate() {
            let (alias, mib) = (format!("{family}.{size}"), (gib * 2048) >> step);
            if types
                .iter()
                .any(|it| it.name == alias || it.aliases.contains(&alias))
            {
                continue;
            }
            let Some(found) = types
                .iter()
                .find(|it| it.kind() != InstanceKind::Container && it.memory_mib >= mib)
            else {
                left.push(alias);
                continue;
            };
            let request = v1::SetInstanceTypeAliasRequest {
                request_id: client.request_id(),
                alias,
                name: found.name.clone(),
            };
            client.call("set alias", request).await?;
            added += 1;
        }
    }
    eprintln!("added {added} aliases of types; `cloudctl type list` shows them");
    if !left.is_empty() {
        eprintln!(
            "left out, because no type has enough memory: {}",
            left.join(" ")
        );
    }
    Ok(())
}

async fn newest_image(client: &Client) -> Result<Option<String>> {
    let all = client
        .all("list images", v1::ListImagesRequest::default())
        .await?
        .images
        .into_iter();
    let all = all.filter(|it| {
        it.public
            && it.offered_by.is_empty()
            && matches!(
                it.disk_format(),
                v1::DiskFormat::Raw | v1::DiskFormat::Qcow2
            )
    });
    Ok(all.max_by_key(|it| it.created_at_ms).map(|it| it.name))
}

pub async fn run(app: &App, args: Prepare) -> Result<()> {
    let client = app.client()?;
    client.allow_mutations(2)?;
    let (old, offered) = (
        current(&client).await?,
        client
            .call("list types", v1::ListInstanceTypesRequest::default())
            .await?,
    );
    let project = whoami::get(&client).await?.project_name;
    let has_pool = !client
        .call("list pools", v1::ListAddressPoolsRequest::default())
        .await?
        .pools
        .is_empty();
    let mut new = AwsSettings {
        lists_zone_aliases: args.list_zone_aliases,
        public_domain: args.public_domain,
        public_default_subnets: args
            .public_addresses
            .or(old.public_default_subnets)
            .or(has_pool.then_some(true)),
        ..Default::default()
    };
    // Most configurations expect three zones, so a smaller cluster's have several letters.
    let unnamed = Vec::from_iter(
        offered
            .zones
            .iter()
            .filter(|zone| old.zones.values().all(|it| it != *zone)),
    );
    let letters = ('a'..='z')
        .map(String::from)
        .filter(|it| !old.zones.contains_key(it));
    new.zones.extend(
        letters
            .zip(unnamed.iter().copied().cloned().cycle())
            .take(unnamed.len().max(3_usize.saturating_sub(old.zones.len()))),
    );
    new.owners.extend(
        OWNERS
            .into_iter()
            .filter(|it| !old.owners.contains_key(*it))
            .map(|it| (it.to_owned(), project.clone())),
    );
    let newest = newest_image(&client).await?;
    for name in PARAMETERS.map(|it| format!("/aws/service/ami-amazon-linux-latest/{it}")) {
        let image = args
            .image
            .clone()
            .or(newest.clone().filter(|_| !old.images.contains_key(&name)));
        new.images.extend(image.map(|it| (name, it)));
    }
    let now = update(&client, new).await?;
    alias_types(&client, &offered.instance_types).await?;
    if newest.is_none() {
        eprintln!(
            "other projects find no image yet: `cloudctl image publish` one, and run this again"
        );
    }
    if !has_pool {
        eprintln!(
            "left out public addresses: `cloudctl address pool add` a range, and run this again"
        );
    }
    show(app, &now)
}

pub async fn alias(
    app: &App,
    named: Option<(AliasKind, String)>,
    target: Option<String>,
) -> Result<()> {
    let (client, mut new) = (app.client()?, AwsSettings::default());
    let Some((kind, alias)) = named else {
        return show(app, &current(&client).await?);
    };
    let all = match kind {
        AliasKind::Zone => &mut new.zones,
        AliasKind::Owner => &mut new.owners,
        AliasKind::Image => &mut new.images,
    };
    all.insert(
        alias,
        target.ok_or_else(|| Error::usage("name the alias's target, or use --remove"))?,
    );
    show(app, &update(&client, new).await?)
}
