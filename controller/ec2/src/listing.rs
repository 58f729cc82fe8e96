//! What all `Describe` actions share: selection by id or name, filters and paging.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::fault::{Fault, Result, shortened};
use crate::id::Kind;
use crate::params::Params;
use crate::xml::Xml;

const VALUES_MAX: usize = 200;
/// The most comparisons of wildcards in one request. They take a fraction of a second.
const STEPS_MAX: u64 = 20_000_000;
const PAGE_ITEMS_MAX: usize = 1_000;
/// The smallest `MaxResults` that EC2 accepts for most lists.
const PAGE_ITEMS_MIN: usize = 5;

/// How a request selects the items of a list by name.
#[derive(Clone, Copy)]
pub struct NameSelector {
    /// The parameter that lists the names.
    parameter: &'static str,
    /// The field that has an item's name.
    field: &'static str,
    /// The error code for a name that no item has.
    unknown: &'static str,
}

/// Describes a list. An item with `_omit: true` exists, but is not shown.
pub struct Listing {
    /// The element of the response.
    pub set: &'static str,
    /// The field that is unique. Items are ordered by `_order`, if they have it, and then by this.
    pub key: &'static str,
    /// The parameter that lists ids, and the kind of these ids.
    pub ids: Option<(&'static str, &'static Kind)>,
    pub names: Option<NameSelector>,
    /// The filters, separated by spaces. Each is `NAME=PATH`, or only `NAME` if the path is the
    /// name in camel case.
    pub filters: &'static str,
    pub has_tags: bool,
    /// The smallest `MaxResults` that EC2 accepts for this list.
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
            page_min: PAGE_ITEMS_MIN,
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
        self.names = Some(NameSelector {
            parameter,
            field,
            unknown,
        });
        self
    }

    /// Lets `parameter` select by id, and adds the filters for tags.
    pub const fn with_ids_and_tags(mut self, parameter: &'static str, kind: &'static Kind) -> Self {
        self.has_tags = true;
        self.with_ids(parameter, kind)
    }

    /// Returns the path of the field that a filter tests, or `None` for an unknown filter.
    fn path(&self, filter: &str) -> Option<Vec<String>> {
        let tags = if self.has_tags {
            "tag-key=tagSet.key tag-value=tagSet.value"
        } else {
            ""
        };
        let mut filters = self
            .filters
            .split_whitespace()
            .chain(tags.split_whitespace());
        let path = filters.find_map(|declared| match declared.split_once('=') {
            Some((name, path)) => (name == filter).then_some(path),
            None => (declared == filter).then_some(declared),
        })?;
        Some(path.split('.').map(camel_case).collect())
    }
}

fn camel_case(name: &str) -> String {
    let mut words = name.split('-');
    let first = words.next().unwrap_or_default().to_owned();
    words.fold(first, |mut joined, word| {
        let mut letters = word.chars();
        joined.extend(letters.next().map(|letter| letter.to_ascii_uppercase()));
        joined + letters.as_str()
    })
}

/// A part of a filter's pattern.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Letter(char),
    /// The wildcard `?`.
    AnyLetter,
    /// The wildcard `*`.
    AnyText,
}

fn parse_pattern(text: &str) -> Vec<Part> {
    let mut letters = text.chars();
    let next = || {
        Some(match letters.next()? {
            '*' => Part::AnyText,
            '?' => Part::AnyLetter,
            '\\' => Part::Letter(letters.next().unwrap_or('\\')),
            letter => Part::Letter(letter),
        })
    };
    std::iter::from_fn(next).collect()
}

/// Returns whether the pattern matches the whole text, or false once `steps` is used up.
fn matches(pattern: &[Part], text: &str, steps: &mut u64) -> bool {
    let mut parts = pattern.iter();
    let mut letters = text.chars();
    // These are the parts after the last `*`, and the letters that this `*` has not consumed.
    let mut backtrack = None;
    while *steps > 0 {
        *steps -= 1;
        let part = parts.next();
        if part == Some(&Part::AnyText) {
            backtrack = Some((parts.clone(), letters.clone()));
            continue;
        }
        match (part, letters.next(), &mut backtrack) {
            (None, None, _) => return true,
            (Some(Part::AnyLetter), Some(_), _) => {}
            (Some(Part::Letter(expected)), Some(letter), _) if *expected == letter => {}
            // After a mismatch, the last `*` consumes one more letter, and matching resumes there.
            (_, Some(_), Some((parts_after_star, unconsumed))) => {
                unconsumed.next();
                parts = parts_after_star.clone();
                letters = unconsumed.clone();
            }
            _ => break,
        }
    }
    false
}

/// Returns whether a pattern of the operator matches a client's text, within the limit of steps.
pub fn is_match(pattern: &str, text: &str) -> bool {
    /// This is enough for a few wildcards in the longest name, and small enough for hundreds of
    /// patterns.
    const STEPS: u64 = 2_000;
    matches(&parse_pattern(pattern), text, &mut { STEPS })
}

/// What a filter tests.
enum Subject<'a> {
    Path(Vec<String>),
    Tag(&'a str),
}

/// An item passes a filter if its subject matches any of the patterns.
struct Filter<'a> {
    subject: Subject<'a>,
    patterns: Vec<Vec<Part>>,
}

/// The selection, filters and page that a request asks of a list.
pub struct Query<'a> {
    listing: &'a Listing,
    ids: Vec<&'a str>,
    names: Vec<&'a str>,
    filters: Vec<Filter<'a>>,
    size: Option<usize>,
    /// The position of the previous page's last item.
    after: Option<String>,
}

/// Returns the error for a filter that EC2 has and Nube lacks, or that neither has.
fn unknown_filter(action: &str, name: &str) -> Fault {
    let wanted = if name.starts_with("tag:") {
        "tag"
    } else {
        name
    };
    let mut lacking = include_str!("omitted-filters.txt").lines();
    match lacking.any(|line| line.split_once(' ') == Some((action, wanted))) {
        true => Fault::unsupported(format!(
            "Nube does not support the filter '{}'; its manual lists those that it does",
            shortened(name)
        )),
        false => Fault::new(
            "InvalidParameterValue",
            format!("The filter '{}' is invalid", shortened(name)),
        ),
    }
}

fn read_filters<'a>(listing: &Listing, params: &Params<'a>) -> Result<Vec<Filter<'a>>> {
    let mut filters = Vec::new();
    let mut count = 0;
    for filter in params.structures("Filter") {
        let name = filter.required("Name")?;
        let values = filter.list("Value");
        let tag = name.strip_prefix("tag:").filter(|_| listing.has_tags);
        let subject = tag
            .map(Subject::Tag)
            .or_else(|| listing.path(name).map(Subject::Path));
        let subject = subject
            .ok_or_else(|| unknown_filter(params.text("Action").unwrap_or_default(), name))?;
        count += values.len().max(1);
        if count > VALUES_MAX {
            let text = format!("A request has at most {VALUES_MAX} filter values");
            return Err(Fault::new("FilterLimitExceeded", text));
        }
        let patterns = values.into_iter().map(parse_pattern).collect();
        filters.push(Filter { subject, patterns });
    }
    Ok(filters)
}

impl<'a> Query<'a> {
    pub fn parse(listing: &'a Listing, params: &Params<'a>) -> Result<Self> {
        let mut ids = Vec::new();
        if let Some((name, kind)) = listing.ids {
            ids = params.list(name);
            ids.iter().try_for_each(|id| kind.check_form(id))?;
        }
        let size = params.number("MaxResults")?;
        if size.is_some_and(|size| !(listing.page_min..=PAGE_ITEMS_MAX).contains(&size)) {
            return Err(params.invalid("MaxResults", &format!("{} to 1000", listing.page_min)));
        }
        if size.is_some() && !ids.is_empty() {
            let text = "A list of ids cannot be used with the parameter MaxResults";
            return Err(Fault::combination(text));
        }
        // A token is the list's name and the last position of the previous page, in base64.
        let after = params.text("NextToken").map(|token| {
            let text = URL_SAFE_NO_PAD
                .decode(token)
                .ok()
                .and_then(|bytes| String::from_utf8(bytes).ok());
            let key = text.and_then(|text| Some(text.strip_prefix(listing.set)?.to_owned()));
            let text = "NextToken must come from the previous page of this action";
            key.ok_or_else(|| Fault::new("InvalidPaginationToken", text))
        });
        Ok(Self {
            listing,
            ids,
            names: listing
                .names
                .map(|selector| params.list(selector.parameter))
                .unwrap_or_default(),
            filters: read_filters(listing, params)?,
            size,
            after: after.transpose()?,
        })
    }

    fn passes(&self, item: &Xml, steps: &mut u64) -> bool {
        self.filters.iter().all(|Filter { subject, patterns }| {
            let mut test =
                |text: &str| patterns.iter().any(|pattern| matches(pattern, text, steps));
            match subject {
                Subject::Path(path) => item.any(path, &mut test),
                Subject::Tag(key) => {
                    let mut tags = item.get("tagSet").items().iter();
                    tags.any(|tag| tag.get("key").text() == *key && test(tag.get("value").text()))
                }
            }
        })
    }

    /// Keeps the items that the request selects by id or name. Each of those must exist.
    fn select(&self, items: &mut Vec<Xml>) -> Result<()> {
        if self.ids.is_empty() && self.names.is_empty() {
            return Ok(());
        }
        let listing = self.listing;
        let name_field = listing.names.map_or("", |selector| selector.field);
        let ids: std::collections::BTreeSet<_> = self.ids.iter().copied().collect();
        items.retain(|item| {
            ids.contains(item.get(listing.key).text())
                || self.names.contains(&item.get(name_field).text())
        });

        let lacks = |field, wanted: &str| items.iter().all(|item| item.get(field).text() != wanted);
        if let Some((_, kind)) = listing.ids
            && let Some(id) = ids.iter().find(|id| lacks(listing.key, id))
        {
            return Err(kind.absent(id));
        }
        if let Some(selector) = listing.names
            && let Some(name) = self.names.iter().find(|name| lacks(name_field, name))
        {
            let text = format!("'{}' does not exist", shortened(name));
            return Err(Fault::new(selector.unknown, text));
        }
        Ok(())
    }

    /// Returns the requested page of the items that pass, and the token of the next page.
    pub fn answer(&self, mut items: Vec<Xml>) -> Result<Xml> {
        self.select(&mut items)?;
        let Listing { set, key, .. } = *self.listing;
        let position = |item: &Xml| [item.get("_order").text(), item.get(key).text()].concat();
        let mut steps = STEPS_MAX;
        let after = self.after.as_deref();
        items.retain(|item| {
            let is_omitted = item.get("_omit").text() == "true";
            let is_on_earlier_page = after.is_some_and(|last| position(item).as_str() <= last);
            !is_omitted && !is_on_earlier_page && self.passes(item, &mut steps)
        });
        if steps == 0 {
            let text = "The filters need too many comparisons; use fewer values and wildcards";
            return Err(Fault::new("FilterLimitExceeded", text));
        }
        items.sort_by_cached_key(position);
        let mut token = None;
        if let Some(size) = self.size.filter(|size| items.len() > *size) {
            items.truncate(size);
            token = items
                .last()
                .map(|item| URL_SAFE_NO_PAD.encode([set, &position(item)].concat()));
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
        let is = |text: &str, value| matches(&parse_pattern(text), value, &mut 1_000);
        assert!(is("*", "") && is("a*b*c", "abxbcbc") && is("?é", "éé") && is(r"\*", "*"));
        assert!(!is("a*b", "abc") && !is("?", "") && !is(r"\*", "a") && !is("a", "ab"));
        let mut steps = 100;
        assert!(!matches(
            &parse_pattern("*aaaaab"),
            &"a".repeat(255),
            &mut steps
        ));
        assert_eq!(steps, 0);
    }
}
