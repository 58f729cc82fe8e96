//! What all `Describe` actions share: selection by id or name, filters and paging.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::fault::{Fault, Result, shown};
use crate::id::Kind;
use crate::params::Params;
use crate::xml::Xml;

const VALUES_MAX: usize = 200;
/// Limit on the comparisons of wildcards in one request: a fraction of a second.
const STEPS_MAX: u64 = 20_000_000;

/// Describes a list. An item with `_omit: true` exists, but is not shown.
pub struct Listing {
    /// The element of the response.
    pub set: &'static str,
    /// The field that is unique, by which items are ordered.
    pub key: &'static str,
    /// The parameter that lists ids.
    pub ids: Option<(&'static str, &'static Kind)>,
    /// The parameter that lists names, the field that has them, and the code for an unknown one.
    pub names: Option<(&'static str, &'static str, &'static str)>,
    /// `NAME=PATH`, or only `NAME` if the path is the name in camel case. Separated by spaces.
    pub filters: &'static str,
    pub has_tags: bool,
    pub page_min: usize,
    /// Arranges the items of a page.
    pub arrange: fn(Vec<Xml>) -> Vec<Xml>,
}

impl Listing {
    pub const fn new(set: &'static str, key: &'static str, filters: &'static str) -> Self {
        Self {
            set,
            key,
            ids: None,
            names: None,
            filters,
            has_tags: false,
            page_min: 5,
            arrange: std::convert::identity,
        }
    }

    pub const fn with_small_pages(mut self) -> Self {
        self.page_min = 1;
        self
    }

    pub const fn with_ids(mut self, parameter: &'static str, kind: &'static Kind) -> Self {
        self.ids = Some((parameter, kind));
        self
    }

    pub const fn with_names(
        mut self,
        parameter: &'static str,
        field: &'static str,
        unknown: &'static str,
    ) -> Self {
        self.names = Some((parameter, field, unknown));
        self
    }

    /// For resources with ids and tags.
    pub const fn of(mut self, parameter: &'static str, kind: &'static Kind) -> Self {
        self.has_tags = true;
        self.with_ids(parameter, kind)
    }

    fn path(&self, filter: &str) -> Option<Vec<String>> {
        let tags = if self.has_tags {
            "tag-key=tagSet.key tag-value=tagSet.value"
        } else {
            ""
        };
        let mut all = self
            .filters
            .split_whitespace()
            .chain(tags.split_whitespace());
        let path = all.find_map(|it| match it.split_once('=') {
            Some((name, path)) => (name == filter).then_some(path),
            None => (it == filter).then_some(it),
        })?;
        Some(path.split('.').map(camel_case).collect())
    }
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('-');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |mut all, word| {
        let mut letters = word.chars();
        all.extend(letters.next().map(|it| it.to_ascii_uppercase()));
        all + letters.as_str()
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Letter(char),
    One,
    Many,
}

fn pattern(text: &str) -> Vec<Part> {
    let mut letters = text.chars();
    let next = || {
        Some(match letters.next()? {
            '*' => Part::Many,
            '?' => Part::One,
            '\\' => Part::Letter(letters.next().unwrap_or('\\')),
            letter => Part::Letter(letter),
        })
    };
    std::iter::from_fn(next).collect()
}

/// After a mismatch, the last `*` takes one more letter. False once `steps` is used up.
fn matches(pattern: &[Part], text: &str, steps: &mut u64) -> bool {
    let (mut parts, mut letters) = (pattern.iter(), text.chars());
    let mut retry = None;
    while *steps > 0 {
        *steps -= 1;
        let part = parts.next();
        if part == Some(&Part::Many) {
            retry = Some((parts.clone(), letters.clone()));
            continue;
        }
        match (part, letters.next(), &mut retry) {
            (None, None, _) => return true,
            (Some(Part::One), Some(_), _) => {}
            (Some(Part::Letter(own)), Some(letter), _) if *own == letter => {}
            (_, Some(_), Some((after, rest))) => {
                rest.next();
                (parts, letters) = (after.clone(), rest.clone());
            }
            _ => break,
        }
    }
    false
}

enum Subject<'a> {
    Path(Vec<String>),
    Tag(&'a str),
}

pub struct Query<'a> {
    listing: &'a Listing,
    ids: Vec<&'a str>,
    names: Vec<&'a str>,
    filters: Vec<(Subject<'a>, Vec<Vec<Part>>)>,
    size: Option<usize>,
    after: Option<String>,
}

fn unknown(action: &str, name: &str) -> Fault {
    let wanted = if name.starts_with("tag:") {
        "tag"
    } else {
        name
    };
    let mut lacking = include_str!("omitted-filters.txt").lines();
    match lacking.any(|it| it.split_once(' ') == Some((action, wanted))) {
        true => Fault::unsupported(format!(
            "Nube does not support the filter '{}'; its manual lists those that it does",
            shown(name)
        )),
        false => Fault::new(
            "InvalidParameterValue",
            format!("The filter '{}' is invalid", shown(name)),
        ),
    }
}

fn filters<'a>(
    listing: &Listing,
    params: &Params<'a>,
) -> Result<Vec<(Subject<'a>, Vec<Vec<Part>>)>> {
    let (mut filters, mut count) = (Vec::new(), 0);
    for filter in params.each("Filter") {
        let (name, values) = (filter.required("Name")?, filter.list("Value"));
        let tag = name.strip_prefix("tag:").filter(|_| listing.has_tags);
        let subject = tag
            .map(Subject::Tag)
            .or_else(|| listing.path(name).map(Subject::Path));
        let subject =
            subject.ok_or_else(|| unknown(params.text("Action").unwrap_or_default(), name))?;
        count += values.len().max(1);
        if count > VALUES_MAX {
            let text = format!("A request has at most {VALUES_MAX} filter values");
            return Err(Fault::new("FilterLimitExceeded", text));
        }
        filters.push((subject, values.into_iter().map(pattern).collect()));
    }
    Ok(filters)
}

impl<'a> Query<'a> {
    pub fn parse(listing: &'a Listing, params: &Params<'a>) -> Result<Self> {
        let mut ids = Vec::new();
        if let Some((name, kind)) = listing.ids {
            params.ids(name, kind)?;
            ids = params.list(name);
        }
        let size = params.number("MaxResults")?;
        if size.is_some_and(|it| !(listing.page_min..=1_000).contains(&it)) {
            return Err(params.invalid("MaxResults", &format!("{} to 1000", listing.page_min)));
        }
        if size.is_some() && !ids.is_empty() {
            let text = "A list of ids cannot be used with the parameter MaxResults";
            return Err(Fault::combination(text));
        }
        let after = params.text("NextToken").map(|token| {
            let text = URL_SAFE_NO_PAD
                .decode(token)
                .ok()
                .and_then(|it| String::from_utf8(it).ok());
            let key = text.and_then(|it| Some(it.strip_prefix(listing.set)?.to_owned()));
            let text = "NextToken must come from the previous page of this action";
            key.ok_or_else(|| Fault::new("InvalidPaginationToken", text))
        });
        Ok(Self {
            listing,
            ids,
            names: listing
                .names
                .map(|(name, ..)| params.list(name))
                .unwrap_or_default(),
            filters: filters(listing, params)?,
            size,
            after: after.transpose()?,
        })
    }

    fn passes(&self, item: &Xml, steps: &mut u64) -> bool {
        self.filters.iter().all(|(subject, patterns)| {
            let mut test = |text: &str| patterns.iter().any(|it| matches(it, text, steps));
            match subject {
                Subject::Path(path) => item.any(path, &mut test),
                Subject::Tag(key) => {
                    let mut tags = item.get("tagSet").items().iter();
                    tags.any(|it| it.get("key").text() == *key && test(it.get("value").text()))
                }
            }
        })
    }

    /// Keeps the items that were named. Each must exist.
    fn select(&self, items: &mut Vec<Xml>) -> Result<()> {
        let (listing, field) = (self.listing, self.listing.names.map_or("", |it| it.1));
        if self.ids.is_empty() && self.names.is_empty() {
            return Ok(());
        }
        let ids: std::collections::BTreeSet<_> = self.ids.iter().copied().collect();
        items.retain(|it| {
            ids.contains(it.get(listing.key).text()) || self.names.contains(&it.get(field).text())
        });
        let lacks = |field, wanted: &str| items.iter().all(|it| it.get(field).text() != wanted);
        if let Some((id, (_, kind))) = ids
            .iter()
            .find(|it| lacks(listing.key, it))
            .zip(listing.ids)
        {
            return Err(kind.absent(id));
        }
        match self
            .names
            .iter()
            .find(|it| lacks(field, it))
            .zip(listing.names)
        {
            Some((name, (.., code))) => Err(Fault::new(
                code,
                format!("'{}' does not exist", shown(name)),
            )),
            None => Ok(()),
        }
    }

    pub fn answer(&self, mut items: Vec<Xml>) -> Result<Xml> {
        self.select(&mut items)?;
        let (set, key, mut steps) = (self.listing.set, self.listing.key, STEPS_MAX);
        items.retain(|it| {
            it.get("_omit").text() != "true"
                && self
                    .after
                    .as_deref()
                    .is_none_or(|after| it.get(key).text() > after)
                && self.passes(it, &mut steps)
        });
        if steps == 0 {
            let text = "The filters need too many comparisons; use fewer values and wildcards";
            return Err(Fault::new("FilterLimitExceeded", text));
        }
        items.sort_by(|a, b| a.get(key).text().cmp(b.get(key).text()));
        let mut token = None;
        if let Some(size) = self.size.filter(|size| items.len() > *size) {
            items.truncate(size);
            token = items
                .last()
                .map(|it| URL_SAFE_NO_PAD.encode([set, it.get(key).text()].concat()));
        }
        let page = Xml::List((self.listing.arrange)(items));
        Ok(Xml::Fields(vec![(set, page), ("nextToken", token.into())]))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn wildcards_match_whole_texts_within_their_budget() {
        let is = |text: &str, value| matches(&pattern(text), value, &mut 1_000);
        assert!(is("*", "") && is("a*b*c", "abxbcbc") && is("?é", "éé") && is(r"\*", "*"));
        assert!(!is("a*b", "abc") && !is("?", "") && !is(r"\*", "a") && !is("a", "ab"));
        let mut steps = 100;
        assert!(!matches(&pattern("*aaaaab"), &"a".repeat(255), &mut steps));
        assert_eq!(steps, 0);
    }
}
