//! The contents of cards. In sentences, text between backticks is shown as code.

use std::fmt::Display;

use nube_present::text;
pub use nube_present::view::Tone;

use super::Table;
use super::{Button, Command, Field, Filled, Problem};
use crate::visit::Visit;

pub enum Part {
    Text(String),
    Note(Tone, String),
    Problem(Problem),
    Facts(Vec<(String, Value)>),
    /// Names and amounts below a table. The last is the grand total.
    Totals(Vec<(String, String)>),
    Tiles(Vec<Tile>),
    Meters(Vec<Meter>),
    Table(Table),
    /// A GET form, so that filters are in the URL.
    Filter(Vec<Field>),
    /// Preformatted text with its label. A log scrolls, and follows its end.
    Code {
        label: String,
        text: String,
        is_log: bool,
    },
    Command(Command),
    /// Inline SVG with its description. Only from `nube_present`, which escapes its text.
    Picture {
        label: String,
        svg: String,
    },
    /// Like a picture, with links in it.
    Drawing {
        label: String,
        svg: String,
    },
    /// What is missing, and what to do next.
    Empty {
        title: String,
        text: String,
        button: Option<Button>,
    },
    Form(Box<Filled>),
    /// A terminal, with the path of its WebSocket.
    Terminal(String),
    /// A VM's screen, with the path of its WebSocket.
    Screen(String),
    /// A picture that links to the screen, with the instance's path.
    Thumbnail(String),
}

impl Part {
    pub fn text(text: impl Display) -> Self {
        Self::Text(text.to_string())
    }

    pub fn note(tone: Tone, text: impl Display) -> Self {
        Self::Note(tone, text.to_string())
    }

    /// Facts with an empty value are left out.
    pub fn facts<'a>(facts: impl IntoIterator<Item = (&'a str, Value)>) -> Self {
        let given = facts.into_iter().filter(|(_, value)| !value.is_empty());
        Self::Facts(
            given
                .map(|(name, value)| (name.to_owned(), value))
                .collect(),
        )
    }

    /// Facts in the wording of `nube_present`.
    pub fn details(details: impl IntoIterator<Item = (&'static str, String)>) -> Self {
        let given = details.into_iter().filter(|(_, value)| !value.is_empty());
        let fact = |(name, value)| (text::capitalized(name), Value::from(value));
        Self::Facts(given.map(fact).collect())
    }

    pub fn filter(visit: &Visit, fields: impl IntoIterator<Item = Field>) -> Self {
        Self::Filter(
            fields
                .into_iter()
                .map(|field| field.filled(visit))
                .collect(),
        )
    }

    /// Returns preformatted text with a button that copies it.
    pub fn code(label: impl Display, text: impl Display) -> Self {
        Self::Code {
            label: label.to_string(),
            text: text.to_string(),
            is_log: false,
        }
    }

    pub fn log(label: impl Display, text: impl Display) -> Self {
        Self::Code {
            label: label.to_string(),
            text: text.to_string(),
            is_log: true,
        }
    }

    pub fn empty(title: impl Display, text: impl Display, button: Option<Button>) -> Self {
        Self::Empty {
            title: title.to_string(),
            text: text.to_string(),
            button,
        }
    }
}

/// Returns the CSS class of a tone.
pub fn class(tone: &Tone) -> String {
    format!("{tone:?}").to_lowercase()
}

/// A table's field, or a fact.
#[derive(Debug, Clone, Default)]
pub struct Value {
    pub text: String,
    pub path: Option<String>,
    /// A link that leaves the console.
    pub url: Option<String>,
    /// The id with which a checkbox selects the value's row.
    pub selects: Option<String>,
    pub badge: Option<Tone>,
    /// The asset with the mark of an operating system.
    pub mark: Option<&'static str>,
    pub is_code: bool,
    pub is_sentence: bool,
    /// A smaller second line.
    pub detail: String,
    pub chips: Vec<String>,
    pub buttons: Vec<Button>,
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
    pub fn link(text: impl Display, path: impl Display) -> Self {
        Self {
            path: Some(path.to_string()),
            ..text.into()
        }
    }

    pub fn badge(text: impl Display, tone: Tone) -> Self {
        Self {
            badge: Some(tone),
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

    /// Returns a message, whose backticks mark code.
    pub fn sentence(text: impl Display) -> Self {
        Self {
            is_sentence: true,
            ..text.into()
        }
    }

    /// The value is empty if `ms` is 0, which the API uses for an unset time.
    pub fn time(ms: u64) -> Self {
        if ms == 0 {
            Self::default()
        } else {
            text::time(ms).into()
        }
    }

    pub fn buttons(buttons: impl IntoIterator<Item = Button>) -> Self {
        Self {
            buttons: buttons.into_iter().collect(),
            ..Self::default()
        }
    }

    pub fn detail(self, text: impl Display) -> Self {
        Self {
            detail: text.to_string(),
            ..self
        }
    }

    pub fn is_empty(&self) -> bool {
        self.text.is_empty() && self.chips.is_empty() && self.buttons.is_empty()
    }
}

/// One large number.
pub struct Tile {
    pub label: String,
    pub value: Value,
}

impl Tile {
    pub fn new(label: impl Display, value: impl Into<Value>) -> Self {
        Self {
            label: label.to_string(),
            value: value.into(),
        }
    }
}

/// How much of a limit is used.
pub struct Meter {
    pub label: String,
    pub text: String,
    /// The used share in thousandths, or `None` without a limit.
    pub share: Option<u64>,
}

impl Meter {
    /// The share of a limit that is used up. A limit of zero counts as used up.
    const FULL: u64 = 1000;

    pub fn new(label: impl Display, used: u64, limit: Option<u64>, text: impl Display) -> Self {
        let share = |limit| {
            used.saturating_mul(Self::FULL)
                .checked_div(limit)
                .unwrap_or(Self::FULL)
                .min(Self::FULL)
        };
        Self {
            label: label.to_string(),
            text: text.to_string(),
            share: limit.map(share),
        }
    }
}
