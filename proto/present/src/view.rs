//! How a resource is listed and shown. `cloudctl` and the console render the same view.

use std::fmt::Display;

use nube_types::Labels;

use crate::text::{amount, capitalized, money, or_dash};

pub trait View {
    /// What a terminal prints for an empty list.
    const NONE: &str;

    /// Returns the resource's row in a list.
    fn columns(&self, now_ms: u64) -> Fields;

    /// Returns the fields of the resource's own page. Fields without a value are not shown.
    fn details(&self) -> Fields {
        Fields::default()
    }

    /// Lists what the resource consists of, such as a network's subnets.
    fn parts(&self) -> Option<List> {
        None
    }

    /// Returns a line that a terminal prints below the list.
    fn footnote(&self) -> Option<String> {
        None
    }

    /// Returns the resource's state in a few words, for a watch.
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

/// The value of a column or a detail, with hints for the terminal and the console.
#[derive(Debug, Clone, Default)]
pub struct Value {
    pub text: String,
    pub tone: Option<Tone>,
    /// This replaces the text with `-o wide`.
    pub exact: Option<String>,
    /// This replaces the text in the console, where a link or a second line has the rest.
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

    /// Returns a value that is shown as code, such as an id, an address or a fingerprint.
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

    /// Leaves out what the EC2 endpoint stores in labels, except with `-o wide`.
    pub fn labels(labels: &Labels) -> Self {
        let all = labels.iter().map(|(key, value)| format!("{key}={value}"));
        let own = all
            .clone()
            .filter(|label| !label.starts_with(nube_types::label::AWS_PREFIX));
        Self {
            exact: Some(Vec::from_iter(all).join(",")),
            ..Self::items(own, ",")
        }
    }

    /// Returns an amount that is rounded for reading, and exact with `-o wide`.
    pub fn money(nanos: i64) -> Self {
        Self {
            exact: Some(money(nanos, 9)),
            brief: Some(crate::text::cents(nanos)),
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

    /// Appends the currency in the console only, because a terminal has no room for it.
    pub fn with_currency(self, currency: &str) -> Self {
        let text = format!("{} {currency}", self.brief.as_ref().unwrap_or(&self.text));
        self.brief(text)
    }

    pub fn or_dash(mut self) -> Self {
        self.text = or_dash(&self.text);
        self.exact = self.exact.as_deref().map(or_dash);
        self
    }
}

/// Where a column or a detail is shown. A terminal prints every detail that is not `ConsoleOnly`,
/// with or without `-o wide`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visibility {
    Everywhere,
    TerminalOnly,
    ConsoleOnly,
    /// A terminal shows the column with `-o wide`. The console leaves it out.
    WideOnly,
    /// A terminal shows the column with `-o wide`, and the console always.
    WideOrConsole,
    /// A terminal shows the column if any row has a value, or with `-o wide`. The console leaves
    /// it out.
    IfUsed,
}

/// The name and the layout of a column or a detail. A plain string converts to a heading that is
/// aligned left and shown everywhere.
#[derive(Debug, Clone, Copy)]
pub struct Heading {
    /// The name as a terminal prints it.
    pub name: &'static str,
    pub is_right_aligned: bool,
    pub visibility: Visibility,
    /// Without this, the console derives its label from the name.
    console_label: Option<&'static str>,
}

impl From<&'static str> for Heading {
    fn from(name: &'static str) -> Self {
        Self::new(name)
    }
}

impl Heading {
    pub fn new(name: &'static str) -> Self {
        Self {
            name,
            is_right_aligned: false,
            visibility: Visibility::Everywhere,
            console_label: None,
        }
    }

    /// Returns the heading of a column that is aligned right, as numbers are.
    pub fn right(name: &'static str) -> Self {
        Self {
            is_right_aligned: true,
            ..Self::new(name)
        }
    }

    /// Gives the console other words than the terminal, which has less room.
    pub fn in_console(mut self, label: &'static str) -> Self {
        self.console_label = Some(label);
        self
    }

    pub fn terminal_only(self) -> Self {
        self.shown(Visibility::TerminalOnly)
    }

    pub fn console_only(self) -> Self {
        self.shown(Visibility::ConsoleOnly)
    }

    /// Shows the column only in a terminal, with `-o wide`.
    pub fn wide_only(self) -> Self {
        self.shown(Visibility::WideOnly)
    }

    /// Shows the column in the console, and in a terminal with `-o wide`.
    pub fn wide_or_console(self) -> Self {
        self.shown(Visibility::WideOrConsole)
    }

    /// Shows the column only in a terminal, if any row has a value or with `-o wide`.
    pub fn if_used(self) -> Self {
        self.shown(Visibility::IfUsed)
    }

    fn shown(self, visibility: Visibility) -> Self {
        Self { visibility, ..self }
    }

    /// Returns the heading for the console, or `None` if the console leaves the field out.
    pub fn label(self) -> Option<String> {
        let is_shown = match self.visibility {
            Visibility::Everywhere | Visibility::ConsoleOnly | Visibility::WideOrConsole => true,
            Visibility::TerminalOnly | Visibility::WideOnly | Visibility::IfUsed => false,
        };
        is_shown.then(|| match self.console_label {
            Some(label) => label.to_owned(),
            // A column's name is all capitals. A detail's name keeps the capitals that it has.
            None if self.name.contains(char::is_lowercase) => capitalized(self.name),
            None => capitalized(&self.name.to_lowercase()),
        })
    }
}

/// A row, or the details of one resource.
#[derive(Debug, Clone, Default)]
pub struct Fields(pub Vec<(Heading, Value)>);

impl Fields {
    /// Starts a row or a list of details with its first field.
    pub fn new(heading: impl Into<Heading>, value: impl Into<Value>) -> Self {
        Self::default().with(heading, value)
    }

    pub fn with(mut self, heading: impl Into<Heading>, value: impl Into<Value>) -> Self {
        self.0.push((heading.into(), value.into()));
        self
    }

    pub fn with_if(
        self,
        is_shown: bool,
        heading: impl Into<Heading>,
        value: impl Into<Value>,
    ) -> Self {
        match is_shown {
            true => self.with(heading, value),
            false => self,
        }
    }

    /// Adds the labels and the time of creation, with which the details of most resources end.
    pub fn with_labels_and_age(self, labels: &Labels, created_at_ms: u64) -> Self {
        self.with("labels", Value::labels(labels))
            .with("created", crate::text::time(created_at_ms))
    }

    /// Removes the fields with these names, and returns them.
    pub fn take(&mut self, names: &[&str]) -> Self {
        let taken = self
            .0
            .extract_if(.., |(heading, _)| names.contains(&heading.name));
        Self(taken.collect())
    }
}

/// A table with one row for each resource.
#[derive(Debug, Clone)]
pub struct List {
    pub rows: Vec<Fields>,
    /// The text that a terminal prints if there are no rows.
    pub none: &'static str,
    pub footnotes: Vec<String>,
}

impl List {
    pub fn new<V: View>(resources: &[V], now_ms: u64) -> Self {
        Self {
            rows: resources
                .iter()
                .map(|resource| resource.columns(now_ms))
                .collect(),
            none: V::NONE,
            footnotes: resources.iter().filter_map(V::footnote).collect(),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_column_without_labels_has_a_dash_also_when_it_is_wide() {
        let value = Value::labels(&Labels::new()).or_dash();
        assert_eq!(value.text, "-");
        assert_eq!(value.exact.as_deref(), Some("-"));
    }
}
