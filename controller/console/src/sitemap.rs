//! The menu and the links to resources, collected from what the pages declare with their routes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::pages;
use crate::values::segment;

/// The sections of the menu, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Menu {
    Top,
    Business,
    Compute,
    Storage,
    Network,
    Account,
    Cluster,
}

impl Menu {
    fn heading(self) -> &'static str {
        match self {
            Self::Top => "",
            Self::Business => "Business",
            Self::Compute => "Compute",
            Self::Storage => "Storage",
            Self::Network => "Network",
            Self::Account => "Account",
            Self::Cluster => "Cluster",
        }
    }
}

/// The label and the path of a menu entry.
pub type Entry = (&'static str, &'static str);

static MENU: LazyLock<BTreeMap<Menu, Vec<Entry>>> = LazyLock::new(|| {
    let mut declared = Vec::from_iter(pages::routes().iter().filter_map(|route| route.menu_entry));
    declared.sort_unstable();
    let mut sections = BTreeMap::<Menu, Vec<Entry>>::new();
    for (section, _, entry) in declared {
        sections.entry(section).or_default().push(entry);
    }
    sections
});

/// The path of a link to a resource, by the resource's kind.
static PLACES: LazyLock<BTreeMap<&str, String>> = LazyLock::new(|| {
    let routes = pages::routes().into_iter();
    routes.flat_map(|route| route.places).collect()
});

/// Returns the headings that the caller sees, with their entries.
pub fn menu(is_operator: bool) -> Vec<(&'static str, &'static [Entry])> {
    MENU.iter()
        .filter(|(section, _)| is_operator || !matches!(section, Menu::Business | Menu::Cluster))
        .map(|(section, entries)| (section.heading(), entries.as_slice()))
        .collect()
}

/// Returns the path of the page that shows a resource: its own, or else its list.
pub fn place_of(kind: &str, id: &str) -> String {
    let path = PLACES.get(kind).map_or("/", String::as_str);
    path.replace("{id}", &segment(id).to_string())
}
