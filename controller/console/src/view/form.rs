//! A form, and the `cloudctl` command that does the same.

use std::fmt::{self, Display};

use nube_present::text::shell_word;

use super::{Button, Card, Control, Field, Page, Part, Problem, Tone};
use crate::visit::Visit;

/// A command line whose arguments are quoted for a shell.
#[derive(Debug, Clone)]
pub struct Command(Vec<String>);

impl Command {
    /// `words` follow `cloudctl`, and are not quoted.
    pub fn new(words: &'static str) -> Self {
        Self(vec![words.to_owned()])
    }

    /// Returns no command, for a form that only the console has.
    pub fn none() -> Self {
        Self(Vec::new())
    }

    pub fn argument(mut self, value: impl Display) -> Self {
        self.0.push(shell_word(&value.to_string()));
        self
    }

    /// Adds an option, unless its value is empty.
    pub fn option(mut self, flag: &'static str, value: impl Display) -> Self {
        match shell_word(&value.to_string()) {
            value if value.is_empty() => {}
            value if value.starts_with('-') => self.0.push(format!("{flag}={value}")),
            value => self.0.push(format!("{flag} {value}")),
        }
        self
    }

    pub fn switch(mut self, flag: &'static str, is_set: bool) -> Self {
        self.0.extend(is_set.then(|| flag.to_owned()));
        self
    }

    /// Appends each line of the field's value, as an argument or an option according to its flag.
    /// A needed value that is still empty appears as a placeholder, such as `NAME`.
    fn with_field(self, field: &Field) -> Self {
        let lines = field.values.iter().flat_map(|value| value.lines());
        let given: Vec<&str> = lines
            .map(str::trim)
            .filter(|line| !line.is_empty())
            .collect();
        // The placeholder leaves out the API's unit, because people type other units.
        let placeholder = field
            .name
            .trim_end_matches("_mib")
            .trim_end_matches("_nanos")
            .trim_end_matches("_ms")
            .to_uppercase();
        let is_needed = field.is_required || field.is_needed_by_command;
        let values = match given.is_empty() && is_needed {
            true => vec![placeholder.as_str()],
            false => given,
        };
        values
            .into_iter()
            .fold(self, |command, value| match field.flag {
                None => command,
                Some("") => command.argument(value),
                Some(flag) if field.control == Control::Checkbox => command.switch(flag, true),
                Some(flag) => command.option(flag, value),
            })
    }

    /// Returns the whole line, split at its spaces, with the project if the URL names one.
    pub fn words(&self, visit: &Visit) -> Vec<String> {
        let project = if visit.base.is_empty() {
            ""
        } else {
            &visit.who.project_name
        };
        let mut command = Self::new("cloudctl").option("--project", project);
        command.0.extend(self.0.iter().cloned());
        command.to_string().split(' ').map(str::to_owned).collect()
    }
}

impl From<&'static str> for Command {
    fn from(words: &'static str) -> Self {
        Self::new(words)
    }
}

impl Display for Command {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0.join(" "))
    }
}

/// A form is built again after each change in the browser, so anything in it may follow the values.
pub struct Form {
    title: String,
    summary: String,
    back: Button,
    submit: Button,
    command: Command,
    notes: Vec<Part>,
    fields: Vec<Field>,
    preview: Vec<Part>,
}

/// A form with its values and token.
pub struct Filled {
    pub action: String,
    pub request_id: String,
    pub token: String,
    pub problem: Option<Problem>,
    pub fields: Vec<Field>,
    pub submit: Button,
    pub back: String,
}

impl Form {
    /// `submit` is the button's label. Fields with a flag are appended to the command.
    pub fn new(title: impl Display, submit: impl Display, command: impl Into<Command>) -> Self {
        Self {
            title: title.to_string(),
            summary: String::new(),
            back: Button::new("Overview", "/"),
            submit: Button::new(submit, "").primary(),
            command: command.into(),
            notes: Vec::new(),
            fields: Vec::new(),
            preview: Vec::new(),
        }
    }

    pub fn summary(self, text: impl Display) -> Self {
        Self {
            summary: text.to_string(),
            ..self
        }
    }

    /// Sets where "Cancel" leads.
    pub fn parent(self, label: impl Display, path: impl Display) -> Self {
        Self {
            back: Button::new(label, path),
            ..self
        }
    }

    /// Marks a form that destroys something.
    pub fn danger(self) -> Self {
        Self {
            submit: self.submit.danger(),
            ..self
        }
    }

    /// Adds a part above the fields.
    pub fn note(mut self, part: Part) -> Self {
        self.notes.push(part);
        self
    }

    /// Adds a note on what the caller loses or risks.
    pub fn warning(self, text: impl Display) -> Self {
        self.note(Part::note(Tone::Warning, text))
    }

    pub fn field(mut self, field: Field) -> Self {
        self.fields.push(field);
        self
    }

    /// Adds a part beside the fields, such as the price or the quota.
    pub fn preview(mut self, part: impl Into<Part>) -> Self {
        self.preview.push(part.into());
        self
    }

    /// Fills in the visit's values, and lays the form out beside its preview and its command.
    pub fn page(mut self, visit: &Visit, request_id: &str, problem: Option<Problem>) -> Page {
        let warnings = visit.warnings.take().into_iter();
        self.preview
            .splice(..0, warnings.map(|text| Part::note(Tone::Warning, text)));
        let fields: Vec<Field> = self
            .fields
            .into_iter()
            .map(|field| field.filled(visit))
            .collect();
        let command = fields.iter().fold(self.command, Command::with_field);
        let problem = problem.map(|problem| problem.at_one_of(&fields));
        let action = visit.link(&visit.path);
        let filled = Filled {
            token: visit.form_token(&action, request_id),
            action,
            request_id: request_id.to_owned(),
            problem,
            fields,
            submit: self.submit,
            back: self.back.path.clone(),
        };
        let form = Card {
            parts: self.notes,
            ..Card::untitled()
        }
        .with(Part::Form(Box::new(filled)));
        let title = if self.preview.is_empty() {
            "Command line"
        } else {
            "Summary"
        };
        let has_aside = !command.0.is_empty();
        let aside = Card {
            parts: self.preview,
            ..Card::new(title)
        }
        .with(Part::Command(command));
        let page = Page::new(self.title).summary(self.summary).fixed();
        let page = page.parent(self.back.label, self.back.path).card(form);
        if has_aside { page.card(aside) } else { page }
    }
}

impl Filled {
    /// Returns whether the error is about this field.
    pub fn blames(&self, field: &Field) -> bool {
        self.problem
            .as_ref()
            .is_some_and(|problem| problem.field == field.name && field.control != Control::Hidden)
    }

    /// Returns the error unless it stands beside its field.
    pub fn general_problem(&self) -> Option<&Problem> {
        let is_beside_field = self.fields.iter().any(|field| self.blames(field));
        self.problem.as_ref().filter(|_| !is_beside_field)
    }

    pub fn has_advanced(&self) -> bool {
        self.fields.iter().any(|field| field.is_advanced)
    }

    /// Returns whether "More options" starts open: one of its fields is changed or has the error.
    pub fn shows_advanced(&self) -> bool {
        let mut advanced = self.fields.iter().filter(|field| field.is_advanced);
        advanced.any(|field| field.is_changed || self.blames(field))
    }
}
