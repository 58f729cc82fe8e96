//! How a resource is listed and shown. `cloudctl` and the console render the same view.
//!
//! A column's or a detail's name is as a terminal prints it. `|` precedes another label for the
//! console, and these marks may come first:
//!
//! | mark | terminal | console |
//! |---|---|---|
//! | `>` | aligned right | aligned right |
//! | `-` | shown | left out |
//! | `+` | a column with `-o wide` | left out |
//! | `*` | a column with `-o wide` | shown |
//! | `/` | left out | shown |
//! | `?` | a column if any row has a value, or with `-o wide` | left out |

use std::fmt::Display;

use nube_types::Labels;

use crate::text::{amount, capitalized, money, or_dash};

pub trait View {
    /// What a terminal prints for an empty list.
    const NONE: &str;

    fn columns(&self, now_ms: u64) -> Fields;

    /// Those without a value are not shown.
    fn details(&self) -> Fields {
        Fields::default()
    }

    /// What it consists of, such as a network's subnets.
    fn parts(&self) -> Option<List> {
        None
    }

    /// A line below a terminal's list.
    fn footnote(&self) -> Option<String> {
        None
    }

    /// Its state in a few words, for a watch.
    fn summary(&self) -> Value {
        Value::default()
    }
}

/// What a value means to the reader, which decides its color.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    /// A change is in progress, such as a start.
    Busy,
    Warning,
    Bad,
    Neutral,
}

#[derive(Debug, Clone, Default)]
pub struct Value {
    pub text: String,
    pub tone: Option<Tone>,
    /// Replaces the text with `-o wide`.
    pub exact: Option<String>,
    /// Replaces the text in the console, where a link or a second line has the rest.
    pub brief: Option<String>,
    /// The console's second line.
    pub detail: String,
    /// The kind and the id of the resource that it names.
    pub link: Option<(&'static str, String)>,
    pub is_code: bool,
    /// The text's items, which the console shows instead.
    pub items: Vec<String>,
}

impl<T: Display> From<T> for Value {
    fn from(text: T) -> Self {
        Self {
            text: text.to_string(),
            ..Self::default()
        }
    }
}

impl Value {
    pub fn new(text: impl Display, tone: Tone) -> Self {
        Self {
            tone: Some(tone),
            ..text.into()
        }
    }

    pub fn link(text: impl Display, kind: &'static str, id: &str) -> Self {
        Self {
            link: (!id.is_empty()).then(|| (kind, id.to_owned())),
            ..text.into()
        }
    }

    /// An id, address or fingerprint.
    pub fn code(text: impl Display) -> Self {
        Self {
            is_code: true,
            ..text.into()
        }
    }

    pub fn items(items: impl IntoIterator<Item = String>, separator: &str) -> Self {
        let items = Vec::from_iter(items);
        Self {
            text: items.join(separator),
            items,
            ..Self::default()
        }
    }

    pub fn labels(labels: &Labels) -> Self {
        Self::items(labels.iter().map(|(k, v)| format!("{k}={v}")), ",")
    }

    /// Rounded for reading.
    pub fn money(nanos: i64) -> Self {
        Self {
            exact: Some(money(nanos, 9)),
            ..amount(nanos).into()
        }
    }

    pub fn brief(mut self, text: impl Display) -> Self {
        self.brief = Some(text.to_string());
        self
    }

    pub fn detail(mut self, text: impl Display) -> Self {
        self.detail = text.to_string();
        self
    }

    /// A terminal has no room for the currency.
    pub fn of_currency(self, currency: &str) -> Self {
        let text = format!("{} {currency}", self.text);
        self.brief(text)
    }

    pub fn or_dash(mut self) -> Self {
        self.text = or_dash(&self.text);
        self
    }
}

/// A name with its marks.
#[derive(Debug, Clone, Copy)]
pub struct Heading(pub &'static str);

impl Heading {
    const MARKS: [char; 6] = ['>', '-', '+', '*', '/', '?'];

    fn words(self) -> &'static str {
        self.0.trim_start_matches(Self::MARKS)
    }

    pub fn has(self, marks: &str) -> bool {
        let mut own = self.0.chars().take_while(|it| Self::MARKS.contains(it));
        own.any(|it| marks.contains(it))
    }

    /// For a terminal.
    pub fn name(self) -> &'static str {
        self.words().split('|').next().unwrap_or_default()
    }

    /// For the console; `None` if it is left out there.
    pub fn label(self) -> Option<String> {
        (!self.has("-+?")).then(|| match self.words().split_once('|') {
            Some((_, label)) => label.to_owned(),
            None if self.name().contains(char::is_lowercase) => capitalized(self.name()),
            None => capitalized(&self.name().to_lowercase()),
        })
    }
}

/// A row, or the details of one resource.
#[derive(Debug, Clone, Default)]
pub struct Fields(pub Vec<(Heading, Value)>);

impl Fields {
    pub fn of(name: &'static str, value: impl Into<Value>) -> Self {
        Self::default().with(name, value)
    }

    pub fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.0.push((Heading(name), value.into()));
        self
    }

    pub fn with_if(self, is_shown: bool, name: &'static str, value: impl Into<Value>) -> Self {
        match is_shown {
            true => self.with(name, value),
            false => self,
        }
    }

    /// The last details of most resources.
    pub fn with_labels_and_age(self, labels: &Labels, created_at_ms: u64) -> Self {
        self.with("labels", Value::labels(labels))
            .with("created", crate::text::time(created_at_ms))
    }

    /// Moves those with these names out.
    pub fn take(&mut self, names: &[&str]) -> Self {
        let taken = self.0.extract_if(.., |it| names.contains(&it.0.name()));
        Self(taken.collect())
    }
}

#[derive(Debug, Clone)]
pub struct List {
    pub rows: Vec<Fields>,
    pub none: &'static str,
    pub footnotes: Vec<String>,
}

impl List {
    pub fn of<V: View>(all: &[V], now_ms: u64) -> Self {
        Self {
            rows: all.iter().map(|it| it.columns(now_ms)).collect(),
            none: V::NONE,
            footnotes: all.iter().filter_map(V::footnote).collect(),
        }
    }
}
