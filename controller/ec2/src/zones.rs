//! The names of zones. A resource shows the name that it was given, or Terraform would replace it.

use nube_proto::v1;
use nube_types::Labels;

use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::xml::{Xml, list};

/// The label that holds the name by which the client chose the resource's zone.
pub const GIVEN: &str = "aws:zone";

/// Returns whether an alias is a single letter, which is appended to the region, as in `us-east-1a`.
pub fn is_letter(name: &str) -> bool {
    name.len() == 1
}

fn full_name(region: &str, name: &str) -> String {
    if is_letter(name) {
        format!("{region}{name}")
    } else {
        name.to_owned()
    }
}

#[derive(Default)]
pub struct Zones {
    region: String,
    /// The zones' names in the API.
    native_names: Vec<String>,
    /// Pairs of an alias and the zone that it stands for.
    aliases: Vec<(String, String)>,
    pub settings: v1::AwsSettings,
}

impl Zones {
    pub async fn load(call: &Call<'_>) -> Result<Self> {
        let (offered, settings) = futures::try_join!(
            call.read(v1::ListInstanceTypesRequest::default()),
            call.read(v1::GetAwsSettingsRequest {})
        )?;
        let full_name = |alias: &String| full_name(call.region, alias);
        // A full name wins over its letter.
        let effective = settings.zones.iter().filter(|(alias, _)| {
            !is_letter(alias) || !settings.zones.contains_key(&full_name(alias))
        });
        let mut aliases =
            Vec::from_iter(effective.map(|(alias, zone)| (full_name(alias), zone.clone())));
        // An alias must lead to a zone that exists, and must not hide one.
        aliases
            .retain(|(alias, zone)| offered.zones.contains(zone) && !offered.zones.contains(alias));
        Ok(Self {
            region: call.region.to_owned(),
            native_names: offered.zones,
            aliases,
            settings,
        })
    }

    /// Returns the public DNS name for an address. Tools connect to it, so it is the address itself
    /// unless the operator has set a domain.
    pub fn public_name(&self, address: &str) -> String {
        match self.settings.public_domain() {
            domain if domain.is_empty() || address.is_empty() => address.to_owned(),
            domain => format!("ec2-{}.{domain}", address.replace('.', "-")),
        }
    }

    /// Completes a letter with the request's region. Any other name stays.
    pub fn full_name(&self, name: &str) -> String {
        full_name(&self.region, name)
    }

    /// Returns every alias and every native name, each with its zone.
    pub fn all(&self) -> impl Iterator<Item = (&String, &String)> {
        self.aliases
            .iter()
            .map(|(alias, zone)| (alias, zone))
            .chain(self.native_names.iter().zip(&self.native_names))
    }

    /// Returns whether lists show the zone under this name. They show its aliases if the operator
    /// has chosen that and it has any, and otherwise its native name.
    pub fn is_listed(&self, name: &str, zone: &str) -> bool {
        let is_alias = name != zone;
        let has_alias = self.aliases.iter().any(|(_, target)| target == zone);
        let shows_aliases = self.settings.lists_zone_aliases() && has_alias;
        is_alias == shows_aliases
    }

    pub fn listed(&self) -> impl Iterator<Item = &String> {
        self.all()
            .filter(|(name, zone)| self.is_listed(name, zone))
            .map(|(name, _)| name)
    }

    /// Returns the zone that has this name or alias. An error blames `parameter`.
    pub fn resolve(&self, parameter: &str, name: &str) -> Result<String> {
        let rule = || {
            format!(
                "choose from {}, or ask the operator for `cloudctl aws prepare`",
                Vec::from_iter(self.listed().cloned()).join(", ")
            )
        };
        self.all()
            .find(|(candidate, _)| *candidate == name)
            .map(|(_, zone)| zone.clone())
            .ok_or_else(|| Fault::invalid(parameter, name, &rule()))
    }

    /// Returns the name under which a resource shows its zone.
    pub fn name(&self, labels: &Labels, zone: &str) -> String {
        let fields = self.show(labels, zone);
        fields.get("availabilityZone").text().to_owned()
    }

    /// Returns a resource's zone fields. A resource without a zone shows the first one.
    pub fn show(&self, labels: &Labels, zone: &str) -> Xml {
        // The zone is the one that the client named, or else the resource's, or else the first.
        let given = labels.get(GIVEN).map(|name| self.full_name(name));
        let given = given.as_ref();
        let given_zone = self
            .all()
            .find(|(name, _)| Some(*name) == given)
            .map(|(_, zone)| zone);
        let zone = given_zone
            .or(self.native_names.first().filter(|_| zone.is_empty()))
            .map_or(zone, String::as_str);
        let names = || {
            self.all()
                .filter(|(_, target)| *target == zone)
                .map(|(name, _)| name)
        };
        // It is shown under the client's name for it, or else under the one that lists show.
        let name = given
            .or_else(|| names().find(|name| self.is_listed(name, zone)))
            .map_or(zone, String::as_str);
        // Filters match the shown name and the native one. They match the zone's other aliases
        // only if the client did not choose an alias.
        let matching =
            names().filter(|name| *name == zone || given.is_none_or(|given| given == zone));
        xml! {
            availabilityZone: name.to_owned(),
            availabilityZoneId: zone.to_owned(),
            _zones: list(matching.cloned().chain([name.to_owned()])),
        }
    }
}
