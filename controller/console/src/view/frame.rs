//! The frame around every page: navigation, the caller, and the page's event stream.

use askama::Template;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use nube_proto::v1::AccessRole;

use super::{Button, Control, Page, Part};
use crate::guard::{SCREEN_POLICY, TERMINAL_POLICY};
use crate::sitemap::{self, Tab};
use crate::values::with_query;
use crate::visit::base_of;
use crate::visit::{Role, Visit};

#[derive(Template)]
#[template(path = "page.html")]
struct Frame<'a> {
    visit: &'a Visit,
    page: &'a Page,
    site: nube_proto::v1::SiteProfile,
}

impl Frame<'_> {
    /// Returns the first tab of each entry of the menu.
    fn menu(&self) -> Vec<&'static Tab> {
        let mut firsts = Vec::from_iter(sitemap::tabs(self.visit));
        firsts.dedup_by_key(|tab| tab.menu);
        firsts
    }

    /// Returns the tab's link. Those for operators leave the project of the URL.
    fn link_to(&self, tab: &Tab) -> String {
        match tab.menu.is_for_operators() {
            true => tab.path.to_owned(),
            false => self.visit.link(tab.path),
        }
    }

    /// Returns the tab that the page lies under, or else the tab of its parent.
    fn current_tab(&self) -> Option<&'static Tab> {
        let parent = || sitemap::tab_above(&self.page.parent.as_ref()?.path);
        sitemap::tab_above(&self.visit.path).or_else(parent)
    }

    fn is_in(&self, entry: &Tab) -> bool {
        self.current_tab().is_some_and(|tab| tab.menu == entry.menu)
    }

    /// Returns the tabs of the page's menu entry, if the page is itself a tab and has siblings.
    fn section_tabs(&self) -> Vec<&'static Tab> {
        let own = self.current_tab().filter(|tab| tab.path == self.visit.path);
        let siblings =
            sitemap::tabs(self.visit).filter(|tab| own.is_some_and(|own| own.menu == tab.menu));
        Some(Vec::from_iter(siblings))
            .filter(|tabs| tabs.len() > 1)
            .unwrap_or_default()
    }

    /// Returns the name and the first page of each of the person's projects.
    fn projects(&self) -> Vec<(&str, String)> {
        let roles = self
            .visit
            .who
            .person
            .iter()
            .flat_map(|person| &person.roles);
        let names = roles
            .map(|role| role.project_name.as_str())
            .filter(|name| !name.is_empty());
        names.map(|name| (name, base_of(name))).collect()
    }

    /// Returns whether only a role in the cluster lets the caller into the project of the URL.
    fn is_guest(&self) -> bool {
        let project = self.visit.who.project_name.as_str();
        let is_member =
            project == "default" || self.projects().iter().any(|(name, _)| *name == project);
        self.visit.has(Role::Operator) && !self.visit.base.is_empty() && !is_member
    }

    fn account_icon(&self) -> &'static str {
        crate::assets::icon!("circle-user")
    }

    /// Returns the way back from a child project, for its teacher or an assistant.
    fn parent_classes(&self) -> Option<String> {
        let who = &self.visit.who;
        let mut roles = who.person.iter().flat_map(|person| &person.roles);
        roles
            .any(|role| {
                role.project_name == who.parent_name
                    && (role.role() == AccessRole::Admin || who.assists)
            })
            .then(|| base_of(&who.parent_name) + "/classes")
    }

    fn has_filter(&self) -> bool {
        self.has(|part| matches!(part, Part::Filter(_)))
    }

    fn is_at(&self, tab: &Button) -> bool {
        tab.path.split('?').next() == Some(&self.visit.path)
    }

    fn role(&self) -> String {
        let who = &self.visit.who;
        match self.visit.has(Role::Operator) {
            true => format!("cluster {}", nube_present::text::role(who.cell_role())),
            false => nube_present::text::role(who.project_role()),
        }
    }

    /// Returns the URL of the event stream that refreshes this page.
    fn events(&self) -> String {
        let watched = self
            .page
            .kinds
            .iter()
            .filter(|_| !self.visit.only_assists());
        let kinds = watched.map(|kind| ("kind", *kind));
        let all = ("all", if self.page.all_projects { "1" } else { "" });
        self.visit.link(&with_query("/events", kinds.chain([all])))
    }

    fn has(&self, is_wanted: fn(&Part) -> bool) -> bool {
        self.page
            .cards
            .iter()
            .flat_map(|card| &card.parts)
            .any(is_wanted)
    }

    fn has_screen(&self) -> bool {
        self.has(|part| matches!(part, Part::Screen(_)))
    }

    fn has_terminal(&self) -> bool {
        self.has(|part| matches!(part, Part::Terminal(_)))
    }

    fn has_form(&self) -> bool {
        self.has(|part| matches!(part, Part::Form(_)))
    }
}

/// Renders a page in its frame. It relaxes the content security policy for a terminal or a screen,
/// and clears the cookie of a notice that the page shows.
pub fn respond(visit: &Visit, status: StatusCode, page: &Page) -> Response {
    let frame = Frame {
        visit,
        page,
        site: visit.who.site.clone().unwrap_or_else(super::default_site),
    };
    let mut response = super::html(status, &frame);
    let policy = frame.has_terminal().then_some(TERMINAL_POLICY);
    if let Some(policy) = policy.or(frame.has_screen().then_some(SCREEN_POLICY)) {
        let policy = HeaderValue::from_static(policy);
        response
            .headers_mut()
            .insert(header::CONTENT_SECURITY_POLICY, policy);
    }
    match visit.notice {
        Some(_) => (visit.access.set_cookie("notice", "", 0), response).into_response(),
        None => response,
    }
}
