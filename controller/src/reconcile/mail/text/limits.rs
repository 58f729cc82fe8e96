//! The mails about limits of money and of time.

use nube_present::budget::roughly;
use nube_present::text::minute;
use nube_state::AccessRole;
use nube_state::billing::budget::{self, Action};
use nube_state::identity::child::end::Ending;
use nube_state::identity::{child, principal};
use nube_state::site::mail::LowFunds;
use nube_state::site::webhook::Notice;
use nube_types::{Nanos, ProjectId};

use super::{Letter, STOPPED, Writer};

const ASLEEP: &str = "Its servers sleep, and continue where they were once the limit is lifted. One \
                      that cannot be saved is stopped. Storage is still billed.";

impl Writer<'_> {
    pub(super) fn parent(&self) -> Option<ProjectId> {
        child::parent_of(self.state, self.project?)
    }

    /// Returns whether a hard limit puts the project's servers to sleep, instead of stopping them.
    fn sleeps(&self) -> bool {
        self.project
            .is_some_and(|project| budget::sleeps_at_limit(self.state, project))
    }

    fn effect_of_limit(&self) -> &'static str {
        if self.sleeps() { ASLEEP } else { STOPPED }
    }

    /// Adds the members, whose work a hard limit interrupts.
    fn with_members(&self, mut letter: Letter) -> Letter {
        letter.to.extend(principal::addresses(
            self.state,
            self.project,
            AccessRole::Member,
        ));
        letter.to.sort();
        letter.to.dedup();
        letter
    }

    /// Writes that a budget's threshold is reached or, for any other notice, that credit is out.
    pub(super) fn limit(&self, notice: &Notice) -> Letter {
        let name = &self.name;
        let Notice::Threshold {
            month,
            threshold,
            monthly,
            spent,
        } = notice
        else {
            let headline = format!("The credit of {name} is used up");
            let body = format!(
                "{headline}. {} Add credit to use them again:",
                self.effect_of_limit()
            );
            return self.with_members(self.notice(headline, body, "/bill/payment"));
        };
        let (subject_suffix, effect) = match threshold.action {
            Action::Warn => ("", "This is a warning, and nothing was changed."),
            Action::Refuse => (
                "",
                "Until you raise the budget, nothing can be started or created.",
            ),
            Action::Stop if self.sleeps() => (", and its servers sleep", ASLEEP),
            Action::Stop => (", and its servers were stopped", STOPPED),
        };
        let spent = self.money(*spent);
        let monthly = self.money(*monthly);
        let letter = self.notice(
            format!(
                "{name} has reached {}% of its budget{subject_suffix}",
                threshold.percent
            ),
            format!("In {month}, {name} has spent {spent} of its budget of {monthly}. {effect}"),
            "/bill/budget",
        );
        match threshold.action {
            Action::Stop => self.with_members(letter),
            Action::Warn | Action::Refuse => letter,
        }
    }

    /// Writes that a child project has reached its spending limit. The letter also goes to the
    /// parent's admins, who can raise the limit.
    pub(super) fn child_limit(&self, limit: Nanos) -> Letter {
        let headline = format!("{} has reached its spending limit", self.name);
        let body = format!(
            "{headline} of {}. {} An admin of its parent project can raise the limit.",
            self.money(limit),
            self.effect_of_limit()
        );
        let mut letter = self.notice(headline, body, "/instances");
        if let Some(parent) = self.parent() {
            letter
                .to
                .extend(principal::admin_addresses(self.state, Some(parent)));
        }
        self.with_members(letter)
    }

    /// Writes to a child project that its parent has reached a limit or is suspended.
    pub(super) fn parent_limit(&self) -> Letter {
        let name = &self.name;
        let body = format!(
            "The project that pays for {name} has reached a limit or is suspended, which also \
             applies to {name}. {}",
            self.effect_of_limit()
        );
        self.notice(
            format!("The servers of {name} cannot run"),
            body,
            "/instances",
        )
    }

    pub(super) fn low_funds(&self, funds: LowFunds) -> Letter {
        let name = &self.name;
        let left = self.money(funds.left);
        let time = roughly(funds.seconds);
        let (funding, advice, page) = match funds.is_credit {
            true => ("credit", "Add credit", "/bill/payment"),
            false if self.parent().is_some() => (
                "budget",
                "Ask an admin of its parent project for more",
                "/bill/budget",
            ),
            false => ("budget", "Raise the budget", "/bill/budget"),
        };
        let effect = if self.sleeps() { "go to sleep" } else { "stop" };
        let body = format!(
            "{name} has {left} of {funding} left. At the current cost, its servers {effect} in about \
             {time}. {advice} to keep them running:"
        );
        self.with_members(self.notice(
            format!("The {funding} of {name} is running low"),
            body,
            page,
        ))
    }

    /// Writes that a child project ends soon or has ended, either to the child or to its parent.
    pub(super) fn ending(&self, ending: Ending) -> Letter {
        let name = &self.name;
        let (subject, page) = match self.parent() {
            Some(_) => (format!("The project {name}"), "/instances"),
            None => (format!("A class or child project of {name}"), "/classes"),
        };
        let end = minute(ending.ends_at.0);
        let (headline, effect) = match ending.has_ended {
            true => (format!("{subject} has ended"), "Its servers were stopped."),
            false => (
                format!("{subject} ends on {end}"),
                "Its servers stop then, so copy what you want to keep before.",
            ),
        };
        let body = format!(
            "{headline}. {effect} On {} it is deleted with all of its data. Until then, an admin of the \
             parent project can extend it.",
            minute(ending.deleted_at.0)
        );
        self.notice(headline, body, page)
    }
}
