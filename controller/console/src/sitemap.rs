//! The menu and the links to resources, collected from what the pages declare with their routes.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::assets::icon;
use crate::pages;
use crate::values::segment;
use crate::visit::{Role, Visit};

/// The entries of the menu, in their order. The pages of one entry are tabs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Menu {
    Overview,
    Servers,
    Classes,
    Backups,
    Volumes,
    Images,
    Networking,
    Billing,
    Access,
    Help,
    Business,
    Cluster,
}

impl Menu {
    pub fn label(self) -> &'static str {
        self.label_and_icon().0
    }

    pub fn icon(self) -> &'static str {
        self.label_and_icon().1
    }

    fn label_and_icon(self) -> (&'static str, &'static str) {
        match self {
            Self::Overview => ("Overview", icon!("layout-dashboard")),
            Self::Servers => ("Servers", icon!("server")),
            Self::Classes => ("Classes", icon!("graduation-cap")),
            Self::Backups => ("Backups", icon!("archive-restore")),
            Self::Volumes => ("Volumes", icon!("hard-drive")),
            Self::Images => ("Images", icon!("disc-3")),
            Self::Networking => ("Networking", icon!("network")),
            Self::Billing => ("Billing", icon!("receipt")),
            Self::Access => ("Access", icon!("key-round")),
            Self::Help => ("Help", icon!("circle-question-mark")),
            Self::Business => ("Business", icon!("store")),
            Self::Cluster => ("Cluster", icon!("boxes")),
        }
    }

    /// Returns whether its pages span all projects, and need a role in the cluster.
    pub fn is_for_operators(self) -> bool {
        matches!(self, Self::Business | Self::Cluster)
    }
}

/// A page that the menu leads to.
#[derive(Clone, Copy)]
pub struct Tab {
    pub menu: Menu,
    /// Lower positions come first. The menu links to the first tab.
    pub position: u16,
    pub label: &'static str,
    pub path: &'static str,
    pub role: Option<Role>,
    /// Whether the page applies to the project of a visit.
    pub is_offered: fn(&Visit) -> bool,
}

static TABS: LazyLock<Vec<Tab>> = LazyLock::new(|| {
    let mut tabs = Vec::from_iter(pages::routes().iter().filter_map(|route| route.tab));
    tabs.sort_by_key(|tab| (tab.menu, tab.position));
    tabs
});

/// The path of a link to a resource, by the resource's kind.
static PLACES: LazyLock<BTreeMap<&str, String>> = LazyLock::new(|| {
    let routes = pages::routes().into_iter();
    routes.flat_map(|route| route.places).collect()
});

/// Returns the tabs that the caller may open.
pub fn tabs(visit: &Visit) -> impl Iterator<Item = &'static Tab> {
    TABS.iter().filter(|tab| {
        let is_shown = match visit.only_assists() {
            true => tab.menu == Menu::Classes,
            false => !tab.menu.is_for_operators() || visit.has(Role::Operator),
        };
        is_shown && (tab.is_offered)(visit) && tab.role.is_none_or(|role| visit.has(role))
    })
}

/// Returns the tab at or above a path. Of several, it is the nearest.
pub fn tab_above(path: &str) -> Option<&'static Tab> {
    let is_above = |tab: &&Tab| {
        let rest = path.strip_prefix(tab.path);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    TABS.iter()
        .filter(is_above)
        .max_by_key(|tab| tab.path.len())
}

/// Returns the path of the page that shows a resource: its own, or else its list.
pub fn place_of(kind: &str, id: &str) -> String {
    let path = PLACES.get(kind).map_or("/", String::as_str);
    path.replace("{id}", &segment(id).to_string())
}
