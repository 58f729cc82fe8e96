//! The names of zones. A resource shows the name that it was given, or Terraform would replace it.

use nube_proto::v1;
use nube_types::Labels;

use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::xml::{Xml, list};

/// The label that has that name.
pub const GIVEN: &str = "aws:zone";

#[derive(Default)]
pub struct Zones {
    own: Vec<String>,
    /// Each with its zone.
    aliases: Vec<(String, String)>,
    pub settings: v1::AwsSettings,
}

impl Zones {
    pub async fn of(call: &Call<'_>) -> Result<Self> {
        let (offered, settings) = futures::try_join!(
            call.read(v1::ListInstanceTypesRequest::default()),
            call.read(v1::GetAwsSettingsRequest {})
        )?;
        let full = |alias: &String| {
            if alias.len() == 1 {
                format!("{}{alias}", call.region)
            } else {
                alias.clone()
            }
        };
        // A full name wins over its letter.
        let given = settings
            .zones
            .iter()
            .filter(|it| it.0.len() > 1 || !settings.zones.contains_key(&full(it.0)));
        let mut aliases = Vec::from_iter(given.map(|(alias, zone)| (full(alias), zone.clone())));
        aliases
            .retain(|(alias, zone)| offered.zones.contains(zone) && !offered.zones.contains(alias));
        Ok(Self {
            own: offered.zones,
            aliases,
            settings,
        })
    }

    /// Every name, with its zone.
    pub fn all(&self) -> impl Iterator<Item = (&String, &String)> {
        self.aliases
            .iter()
            .map(|it| (&it.0, &it.1))
            .chain(self.own.iter().zip(&self.own))
    }

    pub fn is_listed(&self, name: &str, zone: &str) -> bool {
        (name != zone)
            == (self.settings.lists_zone_aliases() && self.aliases.iter().any(|it| it.1 == zone))
    }

    pub fn listed(&self) -> impl Iterator<Item = &String> {
        self.all()
            .filter(|it| self.is_listed(it.0, it.1))
            .map(|it| it.0)
    }

    pub fn resolve(&self, parameter: &str, name: &str) -> Result<String> {
        let rule = || {
            format!(
                "choose from {}, or ask the operator for `cloudctl aws prepare`",
                Vec::from_iter(self.listed().cloned()).join(", ")
            )
        };
        self.all()
            .find(|it| it.0 == name)
            .map(|it| it.1.clone())
            .ok_or_else(|| Fault::invalid(parameter, name, &rule()))
    }

    /// The name under which a resource shows its zone.
    pub fn name(&self, labels: &Labels, zone: &str) -> String {
        let fields = self.show(labels, zone);
        fields.get("availabilityZone").text().to_owned()
    }

    /// The fields of a resource. The first zone stands in for none.
    pub fn show(&self, labels: &Labels, zone: &str) -> Xml {
        let given = labels.get(GIVEN);
        let meant = self.all().find(|it| Some(it.0) == given).map(|it| it.1);
        let zone = meant
            .or(self.own.first().filter(|_| zone.is_empty()))
            .map_or(zone, String::as_str);
        let names = || self.all().filter(|it| it.1 == zone).map(|it| it.0);
        let name = given
            .or_else(|| names().find(|it| self.is_listed(it, zone)))
            .map_or(zone, String::as_str);
        let matching = names().filter(|it| *it == zone || given.is_none_or(|given| given == zone));
        xml! {
            availabilityZone: name.to_owned(),
            availabilityZoneId: zone.to_owned(),
            _zones: list(matching.cloned().chain([name.to_owned()])),
        }
    }
}
