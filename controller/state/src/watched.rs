//! Decodes changed records for watches, and determines their kind and owner.

use nube_types::ProjectId;

use crate::cluster::event::Event;
use crate::table::{Change, Listed};

/// A record that watches report.
pub trait Watchable {
    fn id(&self) -> String;
    fn stamp(&self) -> Stamp;
}

pub struct Stamp {
    /// The owner; `None` for the cluster.
    pub project: Option<ProjectId>,
    /// Log index of the last change that is visible to users. Records are also written for internal
    /// changes.
    pub revision: u64,
}

impl<R: crate::Resource> Watchable for R {
    fn id(&self) -> String {
        self.key().to_string()
    }

    fn stamp(&self) -> Stamp {
        Stamp {
            project: self.project(),
            revision: self.revision(),
        }
    }
}

/// Generates [`Watched`] from the tables that are marked `watched`.
macro_rules! watched {
    // The arms select a watched table, skip another one, and generate the code.
    ([$($chosen:tt)*] $field:ident: $record:ident, watched; $($rest:tt)*) => {
        watched! { [$($chosen)* $field: $record,] $($rest)* }
    };
    ([$($chosen:tt)*] $field:ident: $record:ident; $($rest:tt)*) => {
        watched! { [$($chosen)*] $($rest)* }
    };
    ([$($field:ident: $record:ident,)*]) => {
        /// A record that may be watched.
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum Watched {
            $(#[doc = concat!("See [`", stringify!($record), "`].")] $record(Box<$record>),)*
        }

        impl Watched {
            pub const KINDS: &[$crate::Kind] = &[$($crate::Kind::$record),*];

            pub(crate) fn label_access(kind: $crate::Kind) -> Option<$crate::label::Access> {
                match kind {
                    $($crate::Kind::$record => <$record as $crate::table::Record>::LABELS,)*
                    _ => None,
                }
            }

            pub(crate) fn decode(table: u8, bytes: &[u8]) -> Option<Self> {
                match table {
                    $(<$record as Listed>::TABLE => {
                        Some(Self::$record(Box::new(minicbor::decode(bytes).ok()?)))
                    })*
                    _ => None,
                }
            }

            /// Every record of a state that may be watched.
            pub fn all(state: &State) -> impl Iterator<Item = Self> {
                std::iter::empty()
                    $(.chain(state.$field.iter().cloned().map(|row| Self::$record(Box::new(row)))))*
            }

            pub fn kind(&self) -> $crate::Kind {
                match self {
                    $(Self::$record(_) => $crate::Kind::$record,)*
                }
            }

            pub fn project(&self) -> Option<nube_types::ProjectId> {
                self.stamp().project
            }

            pub fn revision(&self) -> u64 {
                self.stamp().revision
            }

            fn stamp(&self) -> $crate::watched::Stamp {
                match self {
                    $(Self::$record(row) => $crate::watched::Watchable::stamp(row.as_ref()),)*
                }
            }

            pub fn id(&self) -> String {
                match self {
                    $(Self::$record(row) => $crate::watched::Watchable::id(row.as_ref()),)*
                }
            }
        }
    };
}

pub(crate) use watched;

pub use crate::tables::Watched;

/// The project whose watch history the change belongs to. `None` when an old event is dropped.
pub fn owner(change: &Change) -> Option<ProjectId> {
    let is_dropped_event = change.value.is_none() && change.key.first() == Some(&Event::TABLE);
    change.owner.filter(|_| !is_dropped_event)
}

/// The new or removed record of a watchable change, and whether it was removed.
pub fn read(change: &Change) -> Option<(Watched, bool)> {
    let removed = change.value.is_none();
    let bytes = change.value.as_ref().or(change.removed.as_ref())?;
    let record = Watched::decode(*change.key.first()?, bytes)?;
    let is_reported = match &record {
        // Dropping an old event is not reported.
        Watched::Event(_) => !removed,
        Watched::Image(image) => !image.deleted,
        _ => true,
    };
    is_reported.then_some((record, removed))
}
