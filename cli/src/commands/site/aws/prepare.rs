//! `aws prepare` and `aws alias`: the operator's settings for AWS tools.

mod images;

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::text::escape;
use nube_proto::v1::{self, AwsSettings, InstanceKind};

use super::args::{AliasKind, Prepare};
use crate::commands::App;
use crate::commands::identity::whoami;

/// AWS's instance families, each with the GiB of memory of its size `large`, and with its sizes.
const FAMILIES: [(&str, u64, &[&str]); 7] = [
    ("t2", 8, SIZES),
    ("t3", 8, SIZES),
    ("t3a", 8, SIZES),
    ("m5", 8, LARGE),
    ("m6i", 8, LARGE),
    ("c5", 4, LARGE),
    ("c6i", 4, LARGE),
];
/// Each size has half the memory of the one before.
const SIZES: &[&str] = &["xlarge", "large", "medium", "small", "micro", "nano"];
const LARGE: &[&str] = &["xlarge", "large"];
/// The alias `amazon`, and the accounts of Amazon, Canonical and Debian.
const OWNERS: [&str; 4] = ["amazon", "137112412989", "099720109477", "136693071363"];
/// Most configurations expect three zones, so a smaller cluster's zones get several letters.
const ZONE_LETTERS_MIN: usize = 3;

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

fn show(app: &App, settings: &AwsSettings) -> Result<()> {
    let mut text = String::new();
    for (kind, aliases) in [
        ("zone", &settings.zones),
        ("owner", &settings.owners),
        ("image", &settings.images),
    ] {
        text.extend(
            aliases.iter().map(|(alias, target)| {
                format!("{kind:5}  {} is {}\n", escape(alias), escape(target))
            }),
        );
    }
    text += match settings.public_default_subnets() {
        true => "default subnets give public addresses, which are billed\n",
        false => "default subnets give no public addresses\n",
    };
    if settings.default_subnet_per_zone() {
        text += "default networks have a subnet for each zone letter\n";
    }
    if !settings.zones.is_empty() && !settings.lists_zone_aliases() {
        text += "zone aliases work, but lists have the zones' own names; see `aws prepare --list-zone-aliases`\n";
    }
    app.output.message(settings, |_| text)
}

/// Adds AWS's type names as aliases. Each gets the smallest type with at least as much memory.
async fn alias_types(client: &Client, types: &[v1::InstanceType]) -> Result<()> {
    let mut added = 0;
    let mut left_out = Vec::new();
    for (family, large_gib, sizes) in FAMILIES {
        for (step, size) in sizes.iter().enumerate() {
            let alias = format!("{family}.{size}");
            // The first size, `xlarge`, has twice the memory of `large`, and each step halves it.
            let mib = (2 * large_gib * 1024) >> step;
            if types.iter().any(|instance_type| {
                instance_type.name == alias || instance_type.aliases.contains(&alias)
            }) {
                continue;
            }
            let Some(smallest) = types.iter().find(|instance_type| {
                instance_type.kind() != InstanceKind::Container && instance_type.memory_mib >= mib
            }) else {
                left_out.push(alias);
                continue;
            };
            let request = v1::SetInstanceTypeAliasRequest {
                request_id: client.request_id(),
                alias,
                name: smallest.name.clone(),
            };
            client.call("set alias", request).await?;
            added += 1;
        }
    }
    eprintln!("added {added} aliases of types; `cloudctl type list` shows them");
    if !left_out.is_empty() {
        eprintln!(
            "left out, because no type has enough memory: {}",
            left_out.join(" ")
        );
    }
    Ok(())
}

/// Assigns unused letters to the zones that have no alias yet. Returns pairs of letter and zone.
fn new_zone_aliases(old: &AwsSettings, zones: &[String]) -> Vec<(String, String)> {
    let has_no_alias = |zone: &&String| old.zones.values().all(|aliased| aliased != *zone);
    let unnamed = Vec::from_iter(zones.iter().filter(has_no_alias).cloned());
    let count = unnamed
        .len()
        .max(ZONE_LETTERS_MIN.saturating_sub(old.zones.len()));
    let free_letters = ('a'..='z')
        .map(String::from)
        .filter(|letter| !old.zones.contains_key(letter));
    free_letters
        .zip(unnamed.into_iter().cycle())
        .take(count)
        .collect()
}

pub async fn run(app: &App, args: Prepare) -> Result<()> {
    let client = app.client()?;
    client.allow_mutations(2)?;
    let old = current(&client).await?;
    let offered = client
        .call("list types", v1::ListInstanceTypesRequest::default())
        .await?;
    let project = whoami::get(&client).await?.project_name;
    let has_pool = !client
        .call("list pools", v1::ListAddressPoolsRequest::default())
        .await?
        .pools
        .is_empty();
    let mut new = AwsSettings {
        lists_zone_aliases: args.list_zone_aliases,
        public_domain: args.public_domain,
        default_subnet_per_zone: args.subnet_per_zone.or(old.default_subnet_per_zone),
        public_default_subnets: args
            .public_addresses
            .or(old.public_default_subnets)
            .or(has_pool.then_some(true)),
        ..Default::default()
    };
    new.zones.extend(new_zone_aliases(&old, &offered.zones));
    new.owners.extend(
        OWNERS
            .into_iter()
            .filter(|owner| !old.owners.contains_key(*owner))
            .map(|owner| (owner.to_owned(), project.clone())),
    );
    let published = images::published(&client).await?;
    new.images = images::aliases(&old, &published, args.image.as_ref());
    let updated = update(&client, new).await?;
    alias_types(&client, &offered.instance_types).await?;
    if published.is_empty() {
        eprintln!(
            "other projects find no image yet: `cloudctl image publish` one, and run this again"
        );
    }
    if !has_pool {
        eprintln!(
            "left out public addresses: `cloudctl address pool add` a range, and run this again"
        );
    }
    show(app, &updated)
}

/// Sets the alias `named` to `target`. Without an alias, it shows the settings.
pub async fn alias(
    app: &App,
    named: Option<(AliasKind, String)>,
    target: Option<String>,
) -> Result<()> {
    let client = app.client()?;
    let mut new = AwsSettings::default();
    let Some((kind, alias)) = named else {
        return show(app, &current(&client).await?);
    };
    let aliases = match kind {
        AliasKind::Zone => &mut new.zones,
        AliasKind::Owner => &mut new.owners,
        AliasKind::Image => &mut new.images,
    };
    let target = target.ok_or_else(|| Error::usage("name the alias's target, or use --remove"))?;
    aliases.insert(alias, target);
    show(app, &update(&client, new).await?)
}
