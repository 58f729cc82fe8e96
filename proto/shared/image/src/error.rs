//! The error type of imports and exports, with details and a hint.

use std::fmt::Display;

use nube_disk::Refused;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Failed,
    /// The file is good, but lacks something that an option can supply.
    MissingOption,
    Usage,
    NotFound,
    /// The same command may succeed later.
    Unavailable,
    Conflict,
    Forbidden,
}

/// The texts may quote untrusted input: escape them before display.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub kind: Kind,
    pub message: String,
    pub details: Vec<String>,
    pub hint: Option<String>,
}

impl From<Error> for nube_client::error::Error {
    fn from(error: Error) -> Self {
        use nube_client::error::Exit;
        let exit = match error.kind {
            Kind::Failed | Kind::MissingOption => Exit::Failed,
            Kind::Usage => Exit::Usage,
            Kind::NotFound => Exit::NotFound,
            Kind::Unavailable => Exit::Unavailable,
            Kind::Conflict => Exit::Conflict,
            Kind::Forbidden => Exit::Forbidden,
        };
        let details = error.details.into_iter();
        let converted = details.fold(Self::new(exit, error.message), Self::detail);
        error.hint.into_iter().fold(converted, Self::hint)
    }
}

/// The next step for a truncated or corrupted file.
pub(crate) const COPY_AGAIN: &str = "copy or download the file again";

impl Error {
    pub(crate) fn new(kind: Kind, message: impl Display) -> Self {
        Self {
            kind,
            message: message.to_string(),
            details: Vec::new(),
            hint: None,
        }
    }

    pub fn in_one_line(&self) -> String {
        let parts = [&self.message]
            .into_iter()
            .chain(&self.details)
            .chain(&self.hint);
        Vec::from_iter(parts.map(String::as_str)).join("; ")
    }

    pub(crate) fn failed(message: impl Display) -> Self {
        Self::new(Kind::Failed, message)
    }

    pub(crate) fn usage(message: impl Display) -> Self {
        Self::new(Kind::Usage, message)
    }

    pub(crate) fn refused(file: impl Display, refused: &Refused) -> Self {
        Self {
            hint: refused.next().map(str::to_owned),
            ..Self::failed(format!("{file}: {refused}"))
        }
    }

    pub(crate) fn hint(mut self, hint: impl Display) -> Self {
        self.hint = Some(hint.to_string());
        self
    }

    pub(crate) fn detail(mut self, line: impl Display) -> Self {
        self.details.push(line.to_string());
        self
    }

    #[cfg(test)]
    pub(crate) fn render(&self) -> String {
        format!("{self:?}")
    }
}

pub(crate) trait Context<T> {
    /// Wraps the error as `<what>: <error>`.
    fn context(self, what: impl Display) -> Result<T>;
}

impl<T, E: Display> Context<T> for std::result::Result<T, E> {
    fn context(self, what: impl Display) -> Result<T> {
        self.map_err(|error| Error::failed(format!("{what}: {error}")))
    }
}

pub(crate) trait InFile<T> {
    /// Names the file that was refused, and adds the next step.
    fn in_file(self, file: impl Display) -> Result<T>;
}

impl<T> InFile<T> for std::result::Result<T, Refused> {
    fn in_file(self, file: impl Display) -> Result<T> {
        self.map_err(|refused| Error::refused(file, &refused))
    }
}
