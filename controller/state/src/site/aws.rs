//! The operator's settings for AWS tools. An alias may outlive its target.

pub mod default_subnet;

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::limits::AWS_ALIASES_MAX;

use crate::cluster::event::Note;
use crate::table::Record;
use crate::{Kind, Outcome, Refusal, State, resource};

/// The API's `AwsSettings` documents the fields. In a command, only those that change are set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct AwsSettings {
    #[n(0)]
    pub zones: BTreeMap<String, String>,
    #[n(1)]
    pub owners: BTreeMap<String, String>,
    #[n(2)]
    pub images: BTreeMap<String, String>,
    #[n(3)]
    pub lists_zone_aliases: Option<bool>,
    #[n(4)]
    pub public_default_subnets: Option<bool>,
    #[n(5)]
    pub public_domain: Option<String>,
    #[n(6)]
    pub default_subnet_per_zone: Option<bool>,
}

impl Record for AwsSettings {
    type Key = u32;

    fn key(&self) -> u32 {
        0
    }
}

/// Returns the settings, or the defaults if none were stored.
pub fn current(state: &State) -> AwsSettings {
    state.aws.get(&0).cloned().unwrap_or_default()
}

pub(crate) fn update(state: &mut State, change: &AwsSettings) -> Result<Outcome, Refusal> {
    let mut settings = current(state);
    let mut count = 0_usize;
    for (aliases, changed) in [
        (&mut settings.zones, &change.zones),
        (&mut settings.owners, &change.owners),
        (&mut settings.images, &change.images),
    ] {
        aliases.extend(changed.clone());
        aliases.retain(|_, target| !target.is_empty());
        count += aliases.len();
    }
    // `check_room` makes room for one more, but the count includes the new aliases already.
    resource::check_room("aliases", count.saturating_sub(1), AWS_ALIASES_MAX)?;
    let was_public = settings.public_default_subnets == Some(true);
    if let Some(is_public) = change
        .public_default_subnets
        .filter(|is_public| *is_public != was_public)
    {
        set_default_subnets_public(state, is_public)?;
    }
    settings.public_default_subnets = change
        .public_default_subnets
        .or(settings.public_default_subnets);
    settings.lists_zone_aliases = change.lists_zone_aliases.or(settings.lists_zone_aliases);
    settings.public_domain = change.public_domain.clone().or(settings.public_domain);
    settings.default_subnet_per_zone = change
        .default_subnet_per_zone
        .or(settings.default_subnet_per_zone);
    state.aws.put(settings);
    if change.default_subnet_per_zone == Some(true) {
        for project in Vec::from_iter(state.projects.iter().map(|project| project.id)) {
            default_subnet::add_missing(state, project);
        }
    }
    Ok(Outcome::Done)
}

fn set_default_subnets_public(state: &mut State, is_public: bool) -> Result<(), Refusal> {
    if is_public && state.address_pools.is_empty() {
        return Err(Refusal::invalid(
            "public_default_subnets",
            "the cluster has no address pool; add one first",
        ));
    }
    let index = state.index;
    let default_networks = state.networks.iter().filter(|network| network.is_default());
    for id in Vec::from_iter(default_networks.map(|network| network.id)) {
        state.networks.update(&id, |network| {
            network.public_addresses = is_public;
            network.revision = index;
        });
        default_subnet::set_public(state, id, is_public);
    }
    Ok(())
}

pub(crate) fn note(_: &State, change: &AwsSettings) -> Note {
    let public = change
        .public_default_subnets
        .map(|on| format!("public_default_subnets={on}"));
    let aliases = change
        .zones
        .iter()
        .chain(&change.owners)
        .chain(&change.images);
    let parts = public
        .into_iter()
        .chain(aliases.map(|(alias, target)| format!("{alias}={target}")));
    Note::new("site.aws", Kind::Site, "", "").detail(Vec::from_iter(parts).join(" "))
}
