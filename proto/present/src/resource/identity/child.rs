//! Child projects, their limits, and the classes that they form.

use std::collections::BTreeMap;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use nube_proto::v1::{
    Attendee, Child, ChildLimits, ChildState, ClassChange, ClassChangeKind, ClassPlan,
};

use crate::expiry::parse_span;
use crate::resource::compute::instance;
use crate::sleep::span;
use crate::text::{amount, cents, enum_word, money, or_dash, plural, time};
use crate::view::{Fields, Heading, Tone, Value, View};

/// Reads a future time or a duration as Unix milliseconds. A date means the last second of that day,
/// and a time of day that of today. `zone` applies unless the text has an offset.
pub fn parse_future(text: &str, now_ms: u64, zone: &TimeZone) -> Result<u64, String> {
    const FORMS: &str = "give a date such as 2027-07-31, a time such as 14:30, 2027-07-31T18:00 or \
                         2027-07-31T18:00+02:00, or a duration such as 8h or 90d";
    let text = text.trim();
    let time_ms = match parse_span(&text.to_ascii_lowercase().replace(' ', "")) {
        Some(seconds) => seconds
            .checked_mul(1000)
            .and_then(|span_ms| now_ms.checked_add(span_ms)),
        None if text.eq_ignore_ascii_case("now") => Some(now_ms),
        None => parse_timestamp(text, now_ms, zone)
            .map(|time| time.as_millisecond().try_into().unwrap_or(0)),
    };
    match time_ms {
        Some(time_ms) if time_ms > now_ms => Ok(time_ms),
        Some(_) => Err("it must be in the future".to_owned()),
        None => Err(FORMS.to_owned()),
    }
}

/// Reads a past time, or a duration before now, as Unix milliseconds.
pub fn parse_past(text: &str, now_ms: u64, zone: &TimeZone) -> Result<u64, String> {
    let text = text.trim();
    let time_ms = match parse_span(&text.to_ascii_lowercase().replace(' ', "")) {
        Some(seconds) => now_ms.checked_sub(seconds.saturating_mul(1000)),
        // A date alone is refused, because it would be read as the end of its day.
        None if !text.contains(':') => None,
        None => parse_timestamp(text, now_ms, zone)
            .and_then(|time| time.as_millisecond().try_into().ok()),
    };
    let rule = "give a past time such as 9:30 or '2027-02-01 09:30', or a duration such as 3h";
    time_ms
        .filter(|time_ms| *time_ms <= now_ms)
        .ok_or_else(|| rule.to_owned())
}

/// Reads a time with an offset, or else a time of day, a date with a time, or a date in `zone`.
fn parse_timestamp(text: &str, now_ms: u64, zone: &TimeZone) -> Option<Timestamp> {
    if let Ok(with_offset) = text.parse() {
        return Some(with_offset);
    }
    // jiff would ignore a zone's name in brackets, and an offset after a time of day.
    let is_plain = |letter: char| letter.is_ascii_digit() || "-:.Tt ".contains(letter);
    let local: DateTime = if !text.chars().all(is_plain) {
        return None;
    } else if text.contains(':') && !text.contains('-') {
        let today = zone.to_datetime(Timestamp::from_millisecond(now_ms.try_into().ok()?).ok()?);
        let hour_digits = text.find(':')?;
        let padded = format!("{}{text}", "0".repeat(2_usize.saturating_sub(hour_digits)));
        today.date().to_datetime(padded.parse().ok()?)
    } else if text.contains(['T', 't', ' ']) {
        text.parse().ok()?
    } else {
        text.parse::<Date>().ok()?.at(23, 59, 59, 0)
    };
    zone.to_timestamp(local).ok()
}

/// Returns the state in words, which are empty for a project that is not a child.
pub fn state(state: ChildState) -> Value {
    match state {
        ChildState::Unspecified => Value::default(),
        ChildState::Active => Value::new("active", Tone::Good),
        ChildState::AtLimit => Value::new("at limit", Tone::Warning),
        ChildState::Ended => Value::new("ended", Tone::Neutral),
        ChildState::Closing => Value::new("deleting", Tone::Busy),
    }
}

fn spending_limit(limits: &ChildLimits) -> String {
    match limits.spending_nanos() {
        0 => String::new(),
        nanos if limits.monthly() => format!("{} a month", amount(nanos)),
        nanos => amount(nanos),
    }
}

/// Returns when a child that has an end is deleted.
pub fn deletion_ms(limits: &ChildLimits) -> u64 {
    limits
        .ends_at_ms()
        .saturating_add(u64::from(limits.grace_seconds()) * 1000)
}

/// Adds the limits that are set to a list of details.
pub fn with_limits(fields: Fields, limits: Option<&ChildLimits>) -> Fields {
    let Some(limits) = limits else {
        return fields;
    };
    let action = if limits.sleep_at_limit() {
        "instances sleep"
    } else {
        "instances stop"
    };
    let idle_seconds = limits.idle_sleep_seconds();
    let ends_at_ms = limits.ends_at_ms();
    fields
        .with("spending limit", spending_limit(limits))
        .with("at a limit", action)
        .with("allowed types", limits.instance_types())
        .with_if(
            idle_seconds > 0,
            "idle sleep",
            format!("after at most {}", span(idle_seconds)),
        )
        .with_if(ends_at_ms > 0, "ends", time(ends_at_ms))
        .with_if(ends_at_ms > 0, "deletion", time(deletion_ms(limits)))
}

/// Returns the child's team, or its one person's address, or else its name.
pub fn title(child: &Child) -> &str {
    match child.people.as_slice() {
        _ if !child.team.is_empty() => &child.team,
        [person] => &person.email,
        _ => &child.project_name,
    }
}

fn join_people(child: &Child, field: impl Fn(&Attendee) -> &str) -> String {
    let values = child
        .people
        .iter()
        .map(field)
        .filter(|value| !value.is_empty());
    Vec::from_iter(values).join("; ")
}

fn joined_count(child: &Child) -> usize {
    child.people.iter().filter(|person| person.joined).count()
}

fn logged_in(child: &Child) -> String {
    match (joined_count(child), child.people.len()) {
        (_, 0) => String::new(),
        (0, _) => "no".to_owned(),
        (joined, people) if joined == people => "yes".to_owned(),
        (joined, people) => format!("{joined} of {people}"),
    }
}

/// Returns what a teacher should know about a child beside its state.
pub fn remark(child: &Child) -> String {
    if child.resetting {
        "saving its disk for a reset".to_owned()
    } else if !child.reset_problem.is_empty() {
        format!("not reset, because {}", child.reset_problem)
    } else if child.people.iter().any(|person| person.invitation_lapsed) {
        "an invitation no longer works; upload the roster again".to_owned()
    } else {
        String::new()
    }
}

/// Returns the amount, or a dash for an assistant, whose response has no currency and no amounts.
fn spent(nanos: i64, currency: &str) -> Value {
    match currency {
        "" => "-".into(),
        _ => Value::money(nanos).with_currency(currency),
    }
}

fn servers(child: &Child) -> Value {
    match child.instances.as_slice() {
        [] => "none".into(),
        [server] => instance::state(server),
        several if !child.lab_name.is_empty() => {
            crate::lab::count_states(several.iter().map(instance::state))
        }
        several => Value::items(
            several.iter().map(|server| instance::state(server).text),
            ", ",
        ),
    }
}

impl View for Child {
    const NONE: &str = "no child projects; `cloudctl child create NAME` makes one";

    fn columns(&self, _: u64) -> Fields {
        let limits = self.limits.clone().unwrap_or_default();
        let names = join_people(self, |person| &person.name);
        Fields::new("WHO", Value::from(title(self)).detail(&names))
            .with(Heading::new("NAMES").wide_only(), or_dash(&names))
            .with("LOGGED IN", or_dash(&logged_in(self)))
            .with("SERVER", servers(self))
            .with(
                Heading::right("SPENT"),
                spent(self.spent_nanos, &self.currency),
            )
            .with(Heading::right("LIMIT"), or_dash(&spending_limit(&limits)))
            .with("STATE", state(self.state()))
            .with(
                Heading::new("ENDS").wide_or_console(),
                time(limits.ends_at_ms()),
            )
            .with(Heading::new("PROJECT").wide_only(), &self.project_name)
            .with(Heading::new("REMARK").if_used(), remark(self))
    }

    fn details(&self) -> Fields {
        let fields = Fields::new("name", &self.project_name)
            .with("id", &self.project_id)
            .with("class", &self.class_name)
            .with("team", &self.team)
            .with("lab", &self.lab_name)
            .with("people", join_people(self, |person| &person.email))
            .with("state", state(self.state()))
            .with("instances", servers(self))
            .with("remark", remark(self))
            .with_if(
                self.undo_until_ms > 0,
                "previous disk",
                format!("kept until {}", time(self.undo_until_ms)),
            )
            .with_if(
                !self.currency.is_empty(),
                "spent",
                format!("{} {}", amount(self.spent_nanos), self.currency),
            );
        with_limits(fields, self.limits.as_ref())
    }
}

impl View for ClassChange {
    const NONE: &str = "the class already matches the roster";

    fn columns(&self, _: u64) -> Fields {
        let tone = match self.kind() {
            ClassChangeKind::Add => Tone::Good,
            ClassChangeKind::Delete => Tone::Bad,
            ClassChangeKind::Update | ClassChangeKind::Unspecified => Tone::Neutral,
        };
        let kind = enum_word(self.kind().as_str_name(), "CLASS_CHANGE_KIND");
        Fields::new("CHANGE", Value::new(kind, tone))
            .with("PROJECT", &self.project_name)
            .with("PEOPLE", self.emails.join(", "))
            .with("WHAT HAPPENS", &self.description)
            .with(
                Heading::new("KEPT UNTIL").if_used(),
                Some(self.kept_until_ms)
                    .filter(|ms| *ms > 0)
                    .map(time)
                    .unwrap_or_default(),
            )
    }
}

/// Returns a sentence on what new limits do, if they bring the end of any of these children forward.
pub fn earlier_end(children: &[Child], limits: &ChildLimits) -> Option<String> {
    let new_ms = limits.ends_at_ms.filter(|ms| *ms > 0)?;
    let ends = children
        .iter()
        .filter_map(|child| child.limits.as_ref()?.ends_at_ms);
    let old_ms = ends.filter(|old_ms| *old_ms > new_ms).max()?;
    Some(format!(
        "This moves the end from {} forward to {}.",
        time(old_ms),
        time(new_ms)
    ))
}

/// Returns the size and the highest cost of a planned class.
pub fn plan_totals(plan: &ClassPlan) -> Fields {
    let size = match plan.lab_servers {
        0 => format!(
            "{} of type {}",
            plural(plan.children as usize, "server"),
            plan.instance_type
        ),
        each => format!(
            "{} of {}",
            plural(plan.children as usize, "lab"),
            plural(each as usize, "server")
        ),
    };
    let cost = cents(plan.highest_cost_nanos);
    Fields::new("people", plan.people).with("size", size).with(
        "highest cost",
        format!("{cost} {} without VAT and collections", plan.currency),
    )
}

/// The totals of the children with one class name.
#[derive(Debug, Default, serde::Serialize)]
pub struct Class {
    pub name: String,
    pub children: usize,
    pub people: usize,
    pub joined: usize,
    pub spent_nanos: i64,
    pub currency: String,
    /// The latest end of a child.
    pub ends_at_ms: u64,
    /// The end that most children have.
    pub common_end_at_ms: u64,
    /// The number of children with another end than the common one.
    pub other_ends: usize,
}

impl Class {
    pub fn other_ends_note(&self) -> String {
        match self.other_ends {
            0 => String::new(),
            count => format!("except for {count}"),
        }
    }
}

/// Returns the classes of these children, ordered by name.
pub fn classes(children: &[Child]) -> Vec<Class> {
    let mut classes: BTreeMap<&str, Class> = BTreeMap::new();
    for child in children.iter().filter(|child| !child.class_name.is_empty()) {
        let class = classes.entry(&child.class_name).or_insert_with(|| Class {
            name: child.class_name.clone(),
            currency: child.currency.clone(),
            ..Class::default()
        });
        class.children += 1;
        class.people += child.people.len();
        class.joined += joined_count(child);
        class.spent_nanos = class.spent_nanos.saturating_add(child.spent_nanos);
        let ends_at_ms = child.limits.as_ref().map_or(0, ChildLimits::ends_at_ms);
        class.ends_at_ms = class.ends_at_ms.max(ends_at_ms);
    }
    for class in classes.values_mut() {
        let mut counts = BTreeMap::<u64, usize>::new();
        for child in children
            .iter()
            .filter(|child| child.class_name == class.name)
        {
            *counts
                .entry(child.limits.as_ref().map_or(0, ChildLimits::ends_at_ms))
                .or_default() += 1;
        }
        // Of two equally common ends, the earlier is the one that nobody should miss.
        let common = counts.into_iter().rev().max_by_key(|(_, count)| *count);
        let (end_ms, count) = common.unwrap_or_default();
        class.common_end_at_ms = end_ms;
        class.other_ends = class.children - count;
    }
    classes.into_values().collect()
}

impl View for Class {
    const NONE: &str = "no classes; `cloudctl class create --help` shows how to make one";

    fn columns(&self, _: u64) -> Fields {
        Fields::new("NAME", &self.name)
            .with(Heading::right("PROJECTS"), self.children)
            .with(Heading::right("PEOPLE"), self.people)
            .with(Heading::right("LOGGED IN"), self.joined)
            .with(
                Heading::right("SPENT"),
                spent(self.spent_nanos, &self.currency),
            )
            .with(
                "ENDS",
                format!("{} {}", time(self.common_end_at_ms), self.other_ends_note()).trim_end(),
            )
    }
}

/// Puts a header above the rows, and keeps a spreadsheet from running any field as a formula.
fn sheet<const N: usize>(
    header: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> Vec<Vec<String>> {
    let all = std::iter::once(header.map(str::to_owned)).chain(rows);
    all.map(|row| row.map(crate::spreadsheet::not_a_formula).into())
        .collect()
}

/// Returns a header and one row for each child, so that the spending adds up.
pub fn spreadsheet(children: &[Child]) -> Vec<Vec<String>> {
    let header = [
        "project",
        "team",
        "email",
        "name",
        "logged_in",
        "server",
        "state",
        "spent",
        "limit",
        "currency",
        "ends",
    ];
    let rows = children.iter().map(|child| {
        let limits = child.limits.clone().unwrap_or_default();
        let limit_nanos = limits.spending_nanos.filter(|nanos| *nanos > 0);
        let ends_at_ms = limits.ends_at_ms.filter(|ends_at_ms| *ends_at_ms > 0);
        [
            child.project_name.clone(),
            child.team.clone(),
            join_people(child, |person| &person.email),
            join_people(child, |person| &person.name),
            logged_in(child),
            servers(child).text,
            state(child.state()).text,
            // An assistant gets no currency, and no amounts.
            if child.currency.is_empty() {
                String::new()
            } else {
                money(child.spent_nanos, 2)
            },
            limit_nanos.map(|nanos| money(nanos, 2)).unwrap_or_default(),
            child.currency.clone(),
            ends_at_ms.map(time).unwrap_or_default(),
        ]
    });
    sheet(header, rows)
}

/// Returns a header and one row for each invitation that the caller must pass on.
pub fn links(children: &[Child]) -> Vec<Vec<String>> {
    let rows = children.iter().flat_map(|child| {
        let invited = child
            .people
            .iter()
            .filter(|person| !person.invitation_url.is_empty());
        invited.map(|person| {
            [
                &person.email,
                &person.name,
                &child.team,
                &person.invitation_url,
            ]
            .map(String::clone)
        })
    });
    sheet(["email", "name", "team", "link"], rows)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_end_is_a_future_date_time_or_duration() {
        let now_ms = crate::price_book::parse_effective("2027-01-03T12:00Z").expect("a time");
        for (text, expected) in [
            ("2027-01-03", "2027-01-03 23:59:59Z"),
            ("2027-07-31 18:00", "2027-07-31 18:00:00Z"),
            ("2027-07-31T18:00+02:00", "2027-07-31 16:00:00Z"),
            (" 2 D", "2027-01-05 12:00:00Z"),
        ] {
            assert_eq!(
                parse_future(text, now_ms, &TimeZone::UTC)
                    .map(time)
                    .as_deref(),
                Ok(expected)
            );
        }
        let new_york = TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").expect("a zone");
        for (text, expected) in [
            ("9:30", "2027-01-03 14:30:00Z"),
            ("2027-07-31", "2027-08-01 03:59:59Z"),
            ("2027-07-31 18:00:00Z", "2027-07-31 18:00:00Z"),
        ] {
            assert_eq!(
                parse_future(text, now_ms, &new_york).map(time).as_deref(),
                Ok(expected)
            );
        }
        for (text, cause) in [
            ("", "give a date"),
            ("now", "in the future"),
            ("0s", "in the future"),
            ("11:59", "in the future"),
            ("2027-01-02", "in the future"),
            ("01/02/2028", "give a date"),
            ("2027-02-30", "give a date"),
            ("999999999999d", "give a date"),
        ] {
            let error = parse_future(text, now_ms, &TimeZone::UTC).expect_err(text);
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn exports_keep_names_as_text_and_only_one_has_links() {
        let invited = Attendee {
            email: "a@b".into(),
            name: "=1+1".into(),
            joined: false,
            invitation_url: "secret".into(),
            invitation_lapsed: false,
        };
        let joined = Attendee {
            email: "c@d".into(),
            joined: true,
            ..Attendee::default()
        };
        let children = [Child {
            team: "@red".into(),
            currency: "EUR".into(),
            people: vec![invited, joined],
            ..Child::default()
        }];
        assert_eq!(
            spreadsheet(&children)[1].join("|"),
            "|'@red|a@b; c@d|'=1+1|1 of 2|none||0.00||EUR|"
        );
        assert_eq!(links(&children)[1..], [["a@b", "'=1+1", "'@red", "secret"]]);
    }
}
