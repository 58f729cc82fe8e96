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

/// The prefixes of tags that only EC2 sets. They are shown, although they start with `aws:`.
const SYSTEM: [&str; 2] = ["aws:autoscaling:", "aws:ec2launchtemplate:"];

pub fn is_tag(key: &str) -> bool {
    !key.starts_with(AWS_PREFIX)
}

pub fn show(labels: &Labels) -> Xml {
    let tags = labels
        .iter()
        .filter(|(key, _)| is_tag(key) || SYSTEM.iter().any(|prefix| key.starts_with(prefix)));
    list(tags.map(|(key, value)| xml! { key: key, value: value }))
}

/// Reads the list `Tag`.
pub fn read(params: &Params<'_>) -> Result<Labels> {
    pairs(&params.structures("Tag"))
}

/// Reads and checks structures with `Key` and `Value`.
pub fn pairs(tags: &[Params<'_>]) -> Result<Labels> {
    let mut labels = Labels::new();
    for tag in tags {
        let key = tag.required("Key")?;
        let value = tag.raw("Value").unwrap_or_default();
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

/// Returns the labels of a new resource: the tags specified for its kind, and these attributes.
pub fn for_new(
    call: &Call<'_>,
    kind: &Kind,
    attributes: &[(&str, Option<&str>)],
) -> Result<Labels> {
    specified(&call.params, kind, attributes)
}

/// Like [`for_new`], for parameters that need not be those of the call, such as a template's.
pub fn specified(
    params: &Params<'_>,
    kind: &Kind,
    attributes: &[(&str, Option<&str>)],
) -> Result<Labels> {
    let mut labels = self::attributes(attributes);
    for specification in params.structures("TagSpecification") {
        if specification.required("ResourceType")? == kind.name {
            labels.extend(read(&specification)?);
        }
    }
    Ok(labels)
}

/// Returns a label for each attribute that has a value.
pub fn attributes(pairs: &[(&str, Option<&str>)]) -> Labels {
    let given = pairs
        .iter()
        .filter_map(|(key, value)| Some(((*key).to_owned(), (*value)?.to_owned())));
    given.collect()
}

/// Returns the attribute that keeps EC2's name. It has a value only if the API's name differs.
pub fn given_name<'a>(given: &'a str, native: &str) -> (&'static str, Option<&'a str>) {
    (NAME, (given != native).then_some(given))
}

/// Returns an attribute, or `otherwise` for a resource that this endpoint did not create.
pub fn attribute(labels: &Labels, key: &str, otherwise: &str) -> String {
    labels.get(key).map_or(otherwise, String::as_str).to_owned()
}

/// Parses an attribute. Invalid text gives `None`, because tenants can edit these labels.
pub fn parsed<T: std::str::FromStr>(labels: &Labels, key: &str) -> Option<T> {
    labels.get(key)?.parse().ok()
}
