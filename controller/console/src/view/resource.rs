//! Renders the views of `nube_present`, which `cloudctl` prints too.

use nube_present::view::{self, Fields, List, View};

use super::{Button, Part, Table, Value};
use crate::sitemap::place_of;
use crate::visit::base_of;

impl Value {
    pub fn of(value: view::Value) -> Self {
        let text = value.brief.unwrap_or(value.text);
        // A dash is how a terminal shows that there is no value.
        let is_shown = text != "-" && value.items.is_empty();
        Self {
            text: if is_shown {
                super::for_browser(&text)
            } else {
                String::new()
            },
            path: value.link.map(|(kind, id)| place_of(kind, &id)),
            badge: value.tone,
            is_code: value.is_code,
            detail: super::for_browser(&value.detail),
            chips: value.items,
            ..Self::default()
        }
    }
}

impl From<Fields> for Part {
    fn from(details: Fields) -> Self {
        let facts = details.0.into_iter();
        let facts = facts.filter_map(|(name, value)| Some((name.label()?, Value::of(value))));
        Self::Facts(facts.filter(|it| !it.1.is_empty()).collect())
    }
}

impl Table {
    pub fn of<V: View>(label: &str, all: &[V]) -> Self {
        let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        Self::of_list(label, List::of(all, now_ms))
    }

    fn of_list(label: &str, list: List) -> Self {
        let mut table = Self::new(label, &[]);
        for row in list.rows {
            let shown = row.0.into_iter().filter_map(|(heading, value)| {
                let class = if heading.has(">") { "number" } else { "" };
                Some(((heading.label()?, class), Value::of(value)))
            });
            let (columns, values) = shown.unzip();
            table.columns = columns;
            table.rows.push(values);
        }
        table
    }

    /// Appends a column, with a value for each row.
    pub fn column(mut self, heading: &'static str, values: impl Iterator<Item = Value>) -> Self {
        self.columns.extend(Self::new("", &[heading]).columns);
        for (row, value) in self.rows.iter_mut().zip(values) {
            row.push(value);
        }
        self
    }

    /// Makes each row's links lead into its own project, in a list that spans projects.
    pub fn in_projects<'a>(mut self, projects: impl Iterator<Item = &'a str>) -> Self {
        for (row, project) in self.rows.iter_mut().zip(projects) {
            for path in row.iter_mut().filter_map(|it| it.path.as_mut()) {
                path.insert_str(0, &base_of(project));
            }
        }
        self
    }

    /// A list with buttons for each resource.
    pub fn with_actions<V: View, B: IntoIterator<Item = Button>>(
        label: &str,
        all: &[V],
        buttons: impl Fn(&V) -> B,
    ) -> Self {
        let actions = all.iter().map(|it| Value::buttons(buttons(it)));
        Self::of(label, all).column("Actions", actions)
    }
}
