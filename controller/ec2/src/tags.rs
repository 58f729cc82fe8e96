//! Tags are labels. Labels with the prefix `aws:` hold attributes that Nube lacks, and are no tags.

use nube_types::Labels;
use nube_types::label::{self, AWS_PREFIX};
use nube_types::limits::LABELS_MAX;

use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::id::Kind;
use crate::params::Params;
use crate::xml::{Xml, list};

pub const NAME: &str = "aws:name";
pub const DESCRIPTION: &str = "aws:description";

/// Tags that only EC2 sets.
const SYSTEM: [&str; 2] = ["aws:autoscaling:", "aws:ec2launchtemplate:"];

pub fn is_tag(key: &str) -> bool {
    !key.starts_with(AWS_PREFIX)
}

pub fn show(labels: &Labels) -> Xml {
    let tags = labels
        .iter()
        .filter(|(key, _)| is_tag(key) || SYSTEM.iter().any(|it| key.starts_with(it)));
    list(tags.map(|(key, value)| xml! { key: key, value: value }))
}

/// Reads the list `Tag`.
pub fn read(params: &Params<'_>) -> Result<Labels> {
    pairs(&params.each("Tag"))
}

pub fn pairs(tags: &[Params<'_>]) -> Result<Labels> {
    let mut labels = Labels::new();
    for tag in tags {
        let (key, value) = (tag.required("Key")?, tag.raw("Value").unwrap_or_default());
        if !is_tag(&key.to_ascii_lowercase()) {
            return Err(tag.invalid("Key", "keys that start with aws: are reserved"));
        }
        if labels.insert(key.to_owned(), value.to_owned()).is_some() {
            return Err(tag.invalid("Key", "it is given twice"));
        }
    }
    if labels.len() > LABELS_MAX {
        let text = format!("A resource has at most {LABELS_MAX} tags");
        return Err(Fault::new("TagLimitExceeded", text));
    }
    label::check(&labels)
        .map_err(|rule| Fault::new("InvalidParameterValue", format!("Tag: {rule}")))?;
    Ok(labels)
}

/// The labels of a new resource: the tags specified for its kind, and these attributes.
pub fn of_new(call: &Call<'_>, kind: &Kind, attributes: &[(&str, Option<&str>)]) -> Result<Labels> {
    specified(&call.params, kind, attributes)
}

pub fn specified(
    params: &Params<'_>,
    kind: &Kind,
    attributes: &[(&str, Option<&str>)],
) -> Result<Labels> {
    let mut labels = self::attributes(attributes);
    for specification in params.each("TagSpecification") {
        if specification.required("ResourceType")? == kind.name {
            labels.extend(read(&specification)?);
        }
    }
    Ok(labels)
}

pub fn attributes(all: &[(&str, Option<&str>)]) -> Labels {
    let given = all
        .iter()
        .filter_map(|(key, value)| Some(((*key).to_owned(), (*value)?.to_owned())));
    given.collect()
}

/// The attribute that keeps EC2's name, if the API's differs.
pub fn given_name<'a>(given: &'a str, native: &str) -> (&'static str, Option<&'a str>) {
    (NAME, (given != native).then_some(given))
}

/// An attribute, or what stands in for it on a resource that was not made here.
pub fn attribute(labels: &Labels, key: &str, otherwise: &str) -> String {
    labels.get(key).map_or(otherwise, String::as_str).to_owned()
}

/// `None` also for other text, because tenants can edit these labels.
pub fn parsed<T: std::str::FromStr>(labels: &Labels, key: &str) -> Option<T> {
    labels.get(key)?.parse().ok()
}
