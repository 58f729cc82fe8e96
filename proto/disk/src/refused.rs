//! The reasons for refusing a disk file, each with its own error text.

use crate::Format;

/// Why a file is refused. The texts continue after "`FILE`: ".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The file is something else that people often have, and not a disk.
    #[error("this is {what}, not a disk")]
    Foreign {
        /// The kind of file with its article, such as `a web page`.
        what: &'static str,
        /// What to do instead.
        next: &'static str,
    },
    /// Nothing in the file tells what it is.
    #[error("the format is not known: no header says what it is, and it has no boot sector")]
    Unknown,
    /// The file was declared as one format and has another.
    #[error("this is no {0} file")]
    Other(Format),
    /// The file was declared raw, but tools that guess the format would take it for
    /// another.
    #[error("declared raw, but it begins like a {0} file")]
    NotRaw(Format),
    /// The header ends too early or contradicts itself.
    #[error("the {format} header is damaged: {what}")]
    Damaged {
        format: Format,
        /// The field that is wrong, and its rule.
        what: &'static str,
    },
    /// The file is shorter than its header says.
    #[error("the file is cut off: {0} lies behind its end")]
    Cut(&'static str),
    /// The disk is based on another file.
    #[error("it has a backing file ({0}): only part of the disk is in this file")]
    Parent(&'static str),
    /// The data of the disk is in another file.
    #[error("it keeps its data in another file ({0})")]
    DataElsewhere(&'static str),
    /// The disk is encrypted, so only its owner could boot it.
    #[error("the disk is encrypted ({0})")]
    Encrypted(&'static str),
    /// The file holds several states of the disk.
    #[error("it has internal snapshots")]
    Snapshots,
    /// The file was not closed properly, or is marked as damaged.
    #[error("it was not closed properly ({0})")]
    Dirty(&'static str),
    /// The file uses a feature or version that is not supported.
    #[error("it needs an unknown feature or version ({0})")]
    Feature(&'static str),
    /// The disk has a size of zero.
    #[error("the disk in it has no size")]
    EmptyDisk,
    /// The disk is larger than allowed.
    #[error("the disk in it has {bytes} bytes, more than the {bytes_max} that an image may have")]
    TooLarge {
        /// Size of the disk as a guest sees it.
        bytes: u64,
        bytes_max: u64,
    },
    #[error("the archive is refused: {0}")]
    Archive(&'static str),
    /// The name of an archive member would lead out of the folder where it is unpacked.
    #[error("the archive holds `{0}`, which is no plain file name")]
    MemberName(String),
    /// The kind of descriptor, and what is wrong with it.
    #[error("the {0} descriptor {1}")]
    Description(&'static str, String),
    /// A descriptor refers to a file that is missing, or that it may not refer to.
    #[error("it names `{0}`, which is not a regular file beside it")]
    NotBeside(String),
    #[error("line {0} of the manifest is not `SHA256(FILE)= DIGEST`, or SHA1 or SHA512")]
    Manifest(usize),
    #[error("{0}")]
    Unreadable(String),
}

impl Refused {
    /// What the owner of the file can do.
    #[must_use]
    pub fn next(&self) -> Option<&'static str> {
        match self {
            Self::Foreign { next, .. } => Some(next),
            Self::Unknown => Some("if it is a plain disk all the same, say --format raw"),
            Self::Parent(_) | Self::DataElsewhere(_) | Self::Snapshots => Some(
                "on the machine it comes from, `qemu-img convert -O qcow2 FILE NEW` makes one whole file",
            ),
            Self::Dirty(_) => Some(
                "stop the machine that uses it, or repair it with `qemu-img check -r all FILE`",
            ),
            Self::Encrypted(_) => Some("decrypt it where the key is, then import the result"),
            Self::Cut(_) => Some("copy or download the file again"),
            Self::Other(_) => Some("leave --format out: it is found out"),
            Self::NotBeside(_) => Some("put all files of the export into one folder"),
            Self::Manifest(_) => Some("fix or remove the manifest"),
            Self::TooLarge { .. } => Some("shrink the partitions and the disk first"),
            _ => None,
        }
    }
}
