//! The VM settings in an export's descriptor, and XML helpers shared by the descriptor parsers.

use std::collections::BTreeMap;

use roxmltree::{Document, Node, ParsingOptions};

use crate::Refused;
use crate::boot::Firmware;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    pub firmware: Option<Firmware>,
    pub memory_bytes: Option<u64>,
    pub vcpus: Option<u32>,
    /// Size of the boot disk. It may exceed the size in the disk file.
    pub disk_bytes: Option<u64>,
    /// In the descriptor's own spelling.
    pub architecture: Option<String>,
    /// The login user by the format's convention.
    pub user: Option<&'static str>,
    /// Disks besides the boot disk.
    pub more_disks: usize,
    /// The boot disk's controller, the first network card and the guest system, in the
    /// descriptor's own spelling.
    pub disk_controller: Option<String>,
    pub network_card: Option<String>,
    pub system: Option<String>,
    /// Its chipset is the i440FX.
    pub is_i440fx: bool,
    pub has_local_clock: Option<bool>,
    /// `None` if the descriptor does not say.
    pub has_secure_boot: Option<bool>,
    pub has_tpm: Option<bool>,
    /// The names and values of the settings that Nube's own export has recorded.
    pub nube_settings: BTreeMap<String, String>,
}

/// Xen's metadata has about 20 nodes per field.
const NODES_MAX: u32 = 500_000;

/// Rejects DTDs and entities, which could expand a small file without limit.
pub(crate) fn xml<'a>(kind: &'static str, text: &'a [u8]) -> Result<Document<'a>, Refused> {
    let wrong = |problem: String| Refused::Description(kind, problem);
    let text = std::str::from_utf8(text).map_err(|_| wrong("is not UTF-8".to_owned()))?;
    let options = ParsingOptions {
        allow_dtd: false,
        nodes_limit: NODES_MAX,
        ..ParsingOptions::default()
    };
    let document = Document::parse_with_options(text.trim_start_matches('\u{feff}'), options);
    document.map_err(|error| wrong(format!("is not supported XML: {error}")))
}

/// The elements of a name below `node`, whatever their namespace.
pub(crate) fn all<'a, 'b>(node: Node<'a, 'b>, name: &str) -> impl Iterator<Item = Node<'a, 'b>> {
    let nodes = node.descendants();
    nodes.filter(move |node| node.tag_name().name() == name)
}

pub(crate) fn child<'a, 'b>(node: Node<'a, 'b>, name: &str) -> Option<Node<'a, 'b>> {
    let mut children = node.children();
    children.find(|child| child.tag_name().name() == name)
}

/// The value of an attribute, whatever its namespace.
pub(crate) fn attribute<'a>(node: Node<'a, '_>, name: &str) -> Option<&'a str> {
    let mut attributes = node.attributes();
    Some(
        attributes
            .find(|attribute| attribute.name() == name)?
            .value(),
    )
}

/// `efi`, `EFI64`, `uefi` or `bios`.
pub(crate) fn firmware(word: &str) -> Option<Firmware> {
    match word.to_ascii_lowercase() {
        word if word.contains("efi") => Some(Firmware::Uefi),
        word if word == "bios" => Some(Firmware::Bios),
        _ => None,
    }
}
