//! The fields of forms and filters.

use std::fmt::Display;

use crate::visit::Visit;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Control {
    #[default]
    Text,
    Number,
    /// A text area for several lines.
    Area,
    /// Several lines, which may be read from a file.
    FileArea,
    Checkbox,
    Select,
    /// One of a few choices that have details.
    Radios,
    /// Any of the choices.
    Checkboxes,
    Hidden,
    /// Never sent back to the browser.
    Password,
    /// A small file, which the script submits in hexadecimal.
    Picture,
    /// Like a picture, for any file of up to 1 MiB. It is kept when the form is shown again.
    Attachment,
    /// A large file, which the script sends to the form's path followed by `/file`.
    Upload,
}

#[derive(Debug, Clone)]
pub struct Choice {
    pub value: String,
    pub label: String,
    pub detail: String,
    /// The asset with the mark of an operating system.
    pub mark: Option<&'static str>,
    /// Why it cannot be chosen.
    pub obstacle: Option<String>,
}

impl Choice {
    pub fn new(value: impl Display, label: impl Display) -> Self {
        Self {
            value: value.to_string(),
            label: label.to_string(),
            detail: String::new(),
            mark: None,
            obstacle: None,
        }
    }

    pub fn plain(value: impl Display) -> Self {
        Self::new(&value, &value)
    }

    /// Adds the mark of the operating system that the value names.
    pub fn with_system_mark(self) -> Self {
        Self {
            mark: Some(super::system_mark(&self.value)),
            ..self
        }
    }

    pub fn detail(self, text: impl Display) -> Self {
        Self {
            detail: text.to_string(),
            ..self
        }
    }
}

/// Name a field like the API's field, so that the API's error is shown beside it.
#[derive(Debug, Clone, Default)]
pub struct Field {
    pub name: &'static str,
    pub label: String,
    pub control: Control,
    pub help: String,
    pub example: String,
    pub is_required: bool,
    /// Hidden under "More options" until it has a value.
    pub is_advanced: bool,
    pub is_changed: bool,
    pub choices: Vec<Choice>,
    pub values: Vec<String>,
    /// Its option in the form's command. Empty for an argument.
    pub flag: Option<&'static str>,
    /// The form may leave it empty, but the command cannot leave it out.
    pub is_needed_by_command: bool,
}

impl Field {
    pub fn new(control: Control, name: &'static str, label: impl Display) -> Self {
        Self {
            name,
            label: label.to_string(),
            control,
            ..Self::default()
        }
    }

    pub fn text(name: &'static str, label: impl Display) -> Self {
        Self::new(Control::Text, name, label)
    }

    pub fn checkbox(name: &'static str, label: impl Display) -> Self {
        Self::new(Control::Checkbox, name, label)
    }

    /// Returns the required name of a new resource, as an argument of the form's command.
    pub fn new_name(example: &str) -> Self {
        let field = Self::text("name", "Name");
        field.required().example(example).argument()
    }

    /// Its first choice is the default.
    pub fn select(
        name: &'static str,
        label: impl Display,
        choices: impl IntoIterator<Item = Choice>,
    ) -> Self {
        Self::new(Control::Select, name, label).choices(choices)
    }

    pub fn choices(mut self, choices: impl IntoIterator<Item = Choice>) -> Self {
        self.choices.extend(choices);
        self
    }

    pub fn help(self, text: impl Display) -> Self {
        Self {
            help: text.to_string(),
            ..self
        }
    }

    pub fn example(self, text: impl Display) -> Self {
        Self {
            example: text.to_string(),
            ..self
        }
    }

    pub fn required(self) -> Self {
        Self {
            is_required: true,
            ..self
        }
    }

    pub fn advanced(self) -> Self {
        Self {
            is_advanced: true,
            ..self
        }
    }

    /// Adds an initial value. Any text checks a checkbox.
    pub fn initially(mut self, value: impl Display) -> Self {
        self.values.push(value.to_string());
        self
    }

    /// Makes the field an option of the form's command. It is repeated for each choice or line.
    pub fn flag(self, flag: &'static str) -> Self {
        Self {
            flag: Some(flag),
            ..self
        }
    }

    /// Makes the field an argument of the form's command.
    pub fn argument(self) -> Self {
        self.flag("")
    }

    /// Makes the field an argument that the command needs, although the form may leave it empty.
    pub fn needed_argument(self) -> Self {
        Self {
            is_needed_by_command: true,
            ..self.argument()
        }
    }

    /// Fills in what was submitted, or given in the query.
    pub fn filled(mut self, visit: &Visit) -> Self {
        let given: Vec<String> = visit.values.all(self.name).map(str::to_owned).collect();
        if visit.is_posted || !given.is_empty() {
            self.is_changed = given.concat() != self.values.concat();
            self.values = given;
        }
        if self.values.is_empty() && matches!(self.control, Control::Select | Control::Radios) {
            let first = self.choices.iter().find(|choice| choice.obstacle.is_none());
            self.values.extend(first.map(|choice| choice.value.clone()));
        }
        self
    }

    pub fn value(&self) -> &str {
        self.values.first().map_or("", |value| value)
    }

    pub fn has(&self, choice: &Choice) -> bool {
        self.values.contains(&choice.value)
    }
}
