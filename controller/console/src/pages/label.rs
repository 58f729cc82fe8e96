//! The labels of any resource, as text with one `KEY=VALUE` on each line.

use std::collections::BTreeSet;

use nube_client::error::{Error, Result};
use nube_present::text::capitalized;
use nube_present::view::View;
use nube_proto::v1::{GetLabelsRequest, SetLabelsRequest};
use nube_types::{Labels, label};

use crate::action::Done;
use crate::route::Route;
use crate::sitemap::place_of;
use crate::values::segment;
use crate::view::{Button, Card, Command, Control, Field, Form};
use crate::visit::{Role, Visit};

/// The longest part of an invalid line that its error quotes.
const QUOTED_CHARS_MAX: usize = 60;

pub fn routes() -> Vec<Route> {
    vec![Route::action("/labels/{kind}/{id}", edit_form, edit)]
}

/// Returns the field for a create form whose command has `--label`.
pub fn field() -> Field {
    area().flag("--label").advanced()
}

/// Parses the value of [`field`].
pub fn parse(visit: &Visit) -> Result<Labels> {
    read(lines(visit.values.get("labels")))
}

pub fn button(visit: &Visit, kind: &str, id: &str) -> Button {
    let path = format!("/labels/{kind}/{}", segment(id));
    visit.button(Role::Member, "Edit labels", path)
}

/// Returns a resource's details, with the button that edits its labels.
pub fn details(visit: &Visit, kind: &str, id: &str, resource: &impl View) -> Card {
    let card = Card::new("Details").button(button(visit, kind, id));
    card.with(resource.details())
}

/// Returns the URL's id if the project has such a resource. It serves kinds without a `Get` call.
pub async fn existing(visit: &Visit, kind: &str) -> Result<String> {
    let request = GetLabelsRequest {
        kind: kind.to_owned(),
        resource: visit.parameter("id"),
    };
    Ok(visit.client.call("show", request).await?.id)
}

pub fn area() -> Field {
    Field::new(Control::Area, "labels", "Labels")
        .example("team=shop")
        .help("One `KEY=VALUE` on each line. Labels select resources, and divide the bill.")
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

fn read<'a>(lines: impl Iterator<Item = &'a str>) -> Result<Labels> {
    let mut labels = Labels::new();
    for line in lines {
        labels.extend(label::parse(line).map_err(|rule| {
            let quoted: String = line.chars().take(QUOTED_CHARS_MAX).collect();
            Error::invalid("labels", format!("labels `{quoted}`: {rule}"))
        })?);
    }
    Ok(labels)
}

/// Formats a label as a line. Commas are escaped, because they would separate labels.
fn line(key: &str, value: &str) -> String {
    format!("{key}={}", value.replace(',', "\\,"))
}

/// Returns the labels to set and the keys to remove. Unchanged lines are left out, so that a
/// concurrent change of another label stays.
fn changes(before: &str, after: &str) -> Result<(Labels, Vec<String>)> {
    let old: BTreeSet<&str> = lines(before).collect();
    let new: BTreeSet<&str> = lines(after).collect();
    let set = read(lines(after).filter(|line| !old.contains(line)))?;
    let keys = old.difference(&new).filter_map(|line| line.split_once('='));
    let gone = keys
        .map(|(key, _)| key)
        .filter(|key| !set.contains_key(*key));
    let remove = gone.map(str::to_owned).collect();
    Ok((set, remove))
}

async fn edit_form(visit: Visit) -> Result<Form> {
    let request = GetLabelsRequest {
        kind: visit.parameter("kind"),
        resource: visit.parameter("id"),
    };
    let current = visit.client.call("show labels", request).await?;
    let text: Vec<String> = current
        .labels
        .iter()
        .map(|(key, value)| line(key, value))
        .collect();
    let text = text.join("\n");
    // The command shows the edits so far, as `KEY=VALUE` to set a label and `KEY-` to remove one.
    let (set, remove) = changes(&visit.get("before"), &visit.get("labels")).unwrap_or_default();
    let edits = set.iter().map(|(key, value)| line(key, value));
    let edits = edits.chain(remove.iter().map(|key| format!("{key}-")));
    let command = Command::new("label")
        .argument(current.kind.replace('_', "-"))
        .argument(&current.id);
    let command = edits.fold(command, Command::argument);
    let back = match current.kind.as_str() {
        "ssh_key" => "SSH keys".to_owned(),
        "instance" => "Server".to_owned(),
        "nat_gateway" => "NAT gateways".to_owned(),
        kind => capitalized(&kind.replace('_', " ")),
    };
    Ok(Form::new("Edit labels", "Save labels", command)
        .summary("Past usage keeps the labels that it had.")
        .parent(back, place_of(&current.kind, &current.id))
        .field(area().initially(&text))
        .field(Field::new(Control::Hidden, "before", "").initially(text)))
}

async fn edit(visit: Visit) -> Result<Done> {
    let kind = visit.parameter("kind");
    let resource = visit.parameter("id");
    let path = place_of(&kind, &resource);
    let (labels, remove) = changes(&visit.get("before"), &visit.get("labels"))?;
    if labels.is_empty() && remove.is_empty() {
        return Ok(Done::go(path, "The labels are unchanged."));
    }
    let request = SetLabelsRequest {
        request_id: visit.request_id(),
        kind,
        resource,
        labels,
        remove,
        if_revision: 0,
    };
    visit.client.call("change labels", request).await?;
    Ok(Done::go(path, "Saved the labels."))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_edited_lines_are_sent() {
        let (set, remove) = changes("a=1\nb=2\nc=3", " a=1 \n\nb=5\nd=x, y").expect("valid labels");
        let expected = [("b".into(), "5".into()), ("d".into(), "x, y".into())];
        assert_eq!((set, remove), (expected.into(), vec!["c".to_owned()]));
        assert_eq!(changes("", "team").expect_err("no value").field(), "labels");
    }

    #[test]
    fn a_value_that_looks_like_two_labels_stays_one() {
        let labels = read(lines(&line("a", "1,b=2"))).expect("valid labels");
        assert_eq!(labels, [("a".into(), "1,b=2".into())].into());
    }
}
