//! A page, its cards and its buttons. A path is relative to the project, as `/instances`.

use std::fmt::Display;

use super::{Command, Part, Table, Tone, Value};

#[derive(Default)]
pub struct Page {
    pub title: String,
    pub summary: String,
    pub parent: Option<Button>,
    pub status: Option<Value>,
    pub buttons: Vec<Button>,
    pub tabs: Vec<Button>,
    pub cards: Vec<Card>,
    pub command: Option<Command>,
    /// The kinds of `WatchRequest` whose changes refresh the page.
    pub kinds: Vec<&'static str>,
    pub all_projects: bool,
    /// The interval of refreshes, for values that change without a revision. 0 means none.
    pub every_seconds: u32,
    /// Whether the page is never refreshed, because a GET would show something else.
    pub is_fixed: bool,
    /// The page follows the closing of an account, so the end of the login is no fault.
    pub ends_login: bool,
}

impl Page {
    pub fn new(title: impl Display) -> Self {
        Self {
            title: title.to_string(),
            ..Self::default()
        }
    }

    /// Sets the sentence under the title.
    pub fn summary(self, text: impl Display) -> Self {
        Self {
            summary: text.to_string(),
            ..self
        }
    }

    pub fn parent(self, label: impl Display, path: impl Display) -> Self {
        Self {
            parent: Some(Button::new(label, path)),
            ..self
        }
    }

    pub fn status(self, badge: Value) -> Self {
        Self {
            status: Some(badge),
            ..self
        }
    }

    pub fn button(mut self, button: Button) -> Self {
        self.buttons.push(button);
        self
    }

    pub fn tab(mut self, label: impl Display, path: impl Display) -> Self {
        self.tabs.push(Button::new(label, path));
        self
    }

    pub fn card(mut self, card: Card) -> Self {
        self.cards.push(card);
        self
    }

    /// Adds a table and the primary button that adds to it. Without rows, the page shows the title
    /// `none` and what to do `next`, and repeats the button.
    pub fn list(self, table: Table, add: Button, none: &str, next: &str) -> Self {
        let add = add.primary();
        let part = table.or_empty(none, next, Some(add.clone()));
        self.button(add).card(Card::untitled().with(part))
    }

    /// Sets the command that shows the same as the page.
    pub fn command(self, command: Command) -> Self {
        Self {
            command: Some(command),
            ..self
        }
    }

    /// Refreshes the page when a resource of these kinds changes.
    pub fn watch(mut self, kinds: &[&'static str]) -> Self {
        self.kinds.extend(kinds);
        self
    }

    /// Like [`Self::watch`], in all projects and the cluster. That needs a cluster role.
    pub fn watch_cluster(self, kinds: &[&'static str]) -> Self {
        Self {
            all_projects: true,
            ..self.watch(kinds)
        }
    }

    /// Refreshes the page at this interval.
    pub fn every(self, every_seconds: u32) -> Self {
        Self {
            every_seconds,
            ..self
        }
    }

    /// Prevents every refresh of the page.
    pub fn fixed(self) -> Self {
        Self {
            is_fixed: true,
            ..self
        }
    }
}

#[derive(Default)]
pub struct Card {
    pub title: String,
    /// Two such cards share a row on a wide screen.
    pub is_half: bool,
    pub buttons: Vec<Button>,
    pub parts: Vec<Part>,
}

impl Card {
    pub fn new(title: impl Display) -> Self {
        Self {
            title: title.to_string(),
            ..Self::default()
        }
    }

    pub fn untitled() -> Self {
        Self::default()
    }

    pub fn half(self) -> Self {
        Self {
            is_half: true,
            ..self
        }
    }

    pub fn button(mut self, button: Button) -> Self {
        self.buttons.push(button);
        self
    }

    pub fn note(self, tone: Tone, text: impl Display) -> Self {
        self.with(Part::note(tone, text))
    }

    pub fn with(mut self, part: impl Into<Part>) -> Self {
        self.parts.push(part.into());
        self
    }
}

/// A link to a page or a form. It never changes anything by itself.
#[derive(Debug, Clone)]
pub struct Button {
    pub label: String,
    pub path: String,
    pub class: &'static str,
    /// Why it is disabled.
    pub obstacle: Option<String>,
}

impl Button {
    pub fn new(label: impl Display, path: impl Display) -> Self {
        Self {
            label: label.to_string(),
            path: path.to_string(),
            class: "",
            obstacle: None,
        }
    }

    pub fn primary(self) -> Self {
        Self {
            class: "primary",
            ..self
        }
    }

    pub fn danger(self) -> Self {
        Self {
            class: "danger",
            ..self
        }
    }

    /// Disables the button. Of several reasons, the first is shown.
    pub fn disabled_if(self, is_disabled: bool, reason: impl Display) -> Self {
        let obstacle = self.obstacle.or(is_disabled.then(|| reason.to_string()));
        Self { obstacle, ..self }
    }
}
