//! The reasons for rejecting a disk file, with their messages and hints.

use crate::Format;

/// Each message is shown after "`FILE`: ".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A recognized file type that is not a disk.
    #[error("this is {what}, not a disk")]
    Foreign {
        /// The kind of file with its article, such as `a web page`.
        what: &'static str,
        next: &'static str,
    },
    #[error("unknown format: the file has no known header and no boot sector")]
    Unknown,
    /// The file was declared as one format and has another.
    #[error("this is not a {0} file")]
    Other(Format),
    /// The file was declared raw, but tools that guess the format would take it for
    /// another.
    #[error("declared raw, but it begins like a {0} file")]
    NotRaw(Format),
    #[error("the {format} header is damaged: {what}")]
    Damaged {
        format: Format,
        /// The field that is wrong, and its rule.
        what: &'static str,
    },
    #[error("the file is cut off: {0} lies behind its end")]
    Cut(&'static str),
    #[error("it has a backing file ({0}): only part of the disk is in this file")]
    Parent(&'static str),
    #[error("it keeps its data in another file ({0})")]
    DataElsewhere(&'static str),
    #[error("the disk is encrypted ({0})")]
    Encrypted(&'static str),
    #[error("it has internal snapshots")]
    Snapshots,
    #[error("it was not closed properly ({0})")]
    Dirty(&'static str),
    #[error("it needs an unknown feature or version ({0})")]
    Feature(&'static str),
    #[error("the disk in it has no size")]
    EmptyDisk,
    #[error("the disk in it has {bytes} bytes, more than the {bytes_max} that an image may have")]
    TooLarge {
        /// Size of the disk as a guest sees it.
        bytes: u64,
        bytes_max: u64,
    },
    #[error("the archive is refused: {0}")]
    Archive(&'static str),
    /// The name of an archive member would lead out of the folder where it is unpacked.
    #[error("the archive holds `{0}`, which is not a plain file name")]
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
    /// A hint for the user.
    pub fn next(&self) -> Option<&'static str> {
        match self {
            Self::Foreign { next, .. } => Some(next),
            Self::Unknown => Some("if it is a raw disk, pass --format raw"),
            Self::Parent(_) | Self::DataElsewhere(_) | Self::Snapshots => Some(
                "on the machine it comes from, `qemu-img convert -O qcow2 FILE NEW` makes one whole file",
            ),
            Self::Dirty(_) => {
                Some("stop the VM that uses it, or repair it with `qemu-img check -r all FILE`")
            }
            Self::Encrypted(_) => Some("decrypt it where the key is, then import the result"),
            Self::Cut(_) => Some("copy or download the file again"),
            Self::Other(_) => Some("omit --format to detect the format"),
            Self::NotBeside(_) => Some("put all files of the export into one folder"),
            Self::Manifest(_) => Some("fix or remove the manifest"),
            Self::TooLarge { .. } => Some("shrink the partitions and the disk first"),
            _ => None,
        }
    }
}
