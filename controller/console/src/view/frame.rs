//! The frame around every page: navigation, the caller, and the page's event stream.

use askama::Template;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};

use super::{Button, Control, Page, Part};
use crate::guard::{SCREEN_POLICY, TERMINAL_POLICY};
use crate::sitemap::{self, Entry};
use crate::values::with_query;
use crate::visit::{Role, Visit};

#[derive(Template)]
#[template(path = "page.html")]
struct Frame<'a> {
    visit: &'a Visit,
    page: &'a Page,
    site: nube_proto::v1::SiteProfile,
}

impl Frame<'_> {
    fn menu(&self) -> Vec<(&'static str, &'static [Entry])> {
        sitemap::menu(self.visit.has(Role::Operator))
    }

    /// Returns whether the page lies at or below the path of a menu entry.
    fn is_in(&self, section: &str) -> bool {
        // The labels form serves all sections, so it counts as part of its parent page.
        let path = match &self.page.parent {
            Some(parent) if self.visit.path.starts_with("/labels/") => &parent.path,
            _ => &self.visit.path,
        };
        let rest = path.strip_prefix(section);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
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
        let kinds = self.page.kinds.iter().map(|kind| ("kind", *kind));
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
