//! Prints answers to standard output, each in one of five formats. Progress and errors
//! go to standard error, so that a pipe receives only the answer.

pub mod progress;
pub mod table;

use std::io::{IsTerminal, Write};

use nube_client::error::{Context, Error, Result};
use nube_present::text::escape;
use nube_present::view::View;
use prost::{Message, Name};

use crate::args::Format;
use table::Style;

const CSV_ONLY: &str = "-o csv is for `bill`, `bill usage`, `bill report`, `invoice list`, \
                        `child list`, `class show` and `class links`";

#[derive(Debug, Clone, Copy)]
pub struct Output {
    format: Format,
    style: Style,
}

impl Output {
    pub fn new(format: Format) -> Self {
        let terminal = std::io::stdout().is_terminal();
        Self {
            format,
            style: Style {
                wide: format == Format::Wide,
                terminal,
                color: terminal && wants_color(|name| std::env::var_os(name)),
            },
        }
    }

    pub fn format(&self) -> Format {
        self.format
    }

    /// Table style for this output.
    pub fn style(&self) -> Style {
        self.style
    }

    /// Prints `message` as JSON or YAML, or prints the text that `table` returns.
    pub fn message<M: Message + Name>(
        &self,
        message: &M,
        table: impl FnOnce(Style) -> String,
    ) -> Result<()> {
        match self.format {
            Format::Table | Format::Wide => print(&table(self.style)),
            Format::Json => print(&nube_present::json::json(message)?),
            Format::Yaml => print(&nube_present::json::yaml(message)?),
            Format::Csv => Err(Error::usage(CSV_ONLY)),
        }
    }

    /// Like `message`, with one line of text, which is escaped here.
    pub fn line<M: Message + Name>(&self, message: &M, text: &str) -> Result<()> {
        self.message(message, |_| escape(text))
    }

    /// Prints a response that has these resources.
    pub fn list<M: Message + Name>(&self, message: &M, resources: &[impl View]) -> Result<()> {
        self.message(message, |style| table::list(style, resources))
    }

    /// Prints a resource as a list of one.
    pub fn row<M: Message + Name + View>(&self, resource: &M) -> Result<()> {
        self.list(resource, std::slice::from_ref(resource))
    }

    pub fn details<M: Message + Name + View>(&self, resource: &M) -> Result<()> {
        self.message(resource, |style| table::details(style, resource))
    }

    /// Like `message`, for an answer that is put together from several messages.
    pub fn value(
        &self,
        value: &serde_json::Value,
        table: impl FnOnce(Style) -> String,
    ) -> Result<()> {
        match self.format {
            Format::Table | Format::Wide => print(&table(self.style)),
            Format::Json => print(&nube_present::json::json_text(value)?),
            Format::Yaml => print(&nube_present::json::yaml_text(value)?),
            Format::Csv => Err(Error::usage(CSV_ONLY)),
        }
    }

    /// Like `message`, for answers that can also be printed as CSV.
    pub fn spreadsheet<M: Message + Name>(
        &self,
        message: &M,
        csv: impl FnOnce() -> Vec<Vec<String>>,
        table: impl FnOnce(Style) -> String,
    ) -> Result<()> {
        if self.format != Format::Csv {
            return self.message(message, table);
        }
        print_csv(csv())
    }

    /// Whether the output is human-readable, so that hints may follow it.
    pub fn for_people(&self) -> bool {
        matches!(self.format, Format::Table | Format::Wide)
    }

    /// Called before a command changes anything.
    pub fn refuse_csv(&self) -> Result<()> {
        if self.format == Format::Csv {
            return Err(Error::usage(CSV_ONLY));
        }
        Ok(())
    }
}

pub fn print_csv(rows: Vec<Vec<String>>) -> Result<()> {
    print_bytes(&nube_present::spreadsheet::csv(rows).context("csv")?)
}

/// Respects `NO_COLOR` (no-color.org) and terminals without colours.
fn wants_color(env: impl Fn(&str) -> Option<std::ffi::OsString>) -> bool {
    let refused = env("NO_COLOR").is_some_and(|value| !value.is_empty());
    !refused && env("TERM").is_none_or(|value| value != "dumb")
}

/// Writes text to standard output, and ends it with a newline.
pub fn print(text: &str) -> Result<()> {
    let newline = if text.ends_with('\n') { "" } else { "\n" };
    print_bytes(format!("{text}{newline}").as_bytes())
}

/// Writes raw bytes. A closed pipe, as with `| head`, is not an error.
pub fn print_bytes(bytes: &[u8]) -> Result<()> {
    let mut stdout = std::io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        other => other.context("standard output"),
    }
}

/// The local clock. It is only used to print ages.
pub fn now_ms() -> u64 {
    u64::try_from(jiff::Timestamp::now().as_millisecond()).unwrap_or(0)
}

#[cfg(test)]
mod test;
