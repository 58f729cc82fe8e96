//! The handouts, collections, exams and assistants of a class.

use std::collections::BTreeMap;

use nube_proto::v1::{Attendee, Collection, Exam, Handout, StudentProblem};

use crate::text::{bytes, plural, time};
use crate::view::{Fields, Heading, Tone, Value, View};

/// The console and `cloudctl` say this wherever an exam is set.
pub const EXAM_LIMITS: &str = "An exam does not control the students' own computers: they can use \
    other websites, and paste into the terminal. They also keep their files, backups and teammates, \
    and can launch images that they can see.";

/// An exam with more students than this shows their number instead of their names.
const NAMED_MAX: usize = 3;

/// Reads the lead time of a timetable.
pub fn parse_lead(text: &str) -> Result<u32, &'static str> {
    let seconds = if text == "0" {
        Some(0)
    } else {
        crate::expiry::parse_span(text)
    };
    seconds
        .and_then(|seconds| seconds.try_into().ok())
        .ok_or("a duration such as 5m, or 0")
}

/// Reads `OLD=NEW`.
pub fn parse_rename(text: &str) -> Result<(String, String), &'static str> {
    let names = text
        .split_once('=')
        .map(|(old, new)| (old.trim().to_owned(), new.trim().to_owned()));
    names
        .filter(|(old, new)| !old.is_empty() && !new.is_empty())
        .ok_or("the earlier and the new address or team, as in ann@old.edu=ann@new.edu")
}

/// Returns a name for a collection of this folder at this time, such as `work-2027-02-01-1200`.
pub fn collection_name(folder: &str, deadline: &jiff::Zoned) -> String {
    let last_part = folder
        .rsplit('/')
        .find(|part| !part.is_empty())
        .unwrap_or_default();
    let words = last_part.split(|letter: char| !letter.is_ascii_alphanumeric());
    let words = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    let prefix = if words.is_empty() { "work" } else { &words };
    format!("{prefix:.30}-{}", deadline.strftime("%Y-%m-%d-%H%M%S"))
}

/// Returns one line for each problem, with those who have it.
pub fn problems(problems: &[StudentProblem]) -> Vec<String> {
    let mut students: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for entry in problems {
        students
            .entry(&entry.problem)
            .or_default()
            .push(&entry.student);
    }
    students
        .iter()
        .map(|(problem, students)| format!("{}: {problem}", students.join(", ")))
        .collect()
}

impl View for Handout {
    const NONE: &str = "no handouts; `cloudctl class hand-out` sends files to the servers";

    fn columns(&self, _: u64) -> Fields {
        let tone = if self.delivered == self.recipients {
            Tone::Good
        } else {
            Tone::Busy
        };
        Fields::new("HANDOUT", &self.name)
            .with("FOLDER", &self.folder)
            .with(Heading::right("SIZE"), bytes(self.size_bytes))
            .with("HANDED OUT", time(self.created_at_ms))
            .with(
                "ARRIVED",
                Value::new(format!("{} of {}", self.delivered, self.recipients), tone),
            )
            .with(Heading::new("ID").wide_only(), &self.id)
    }
}

impl View for Collection {
    const NONE: &str = "no collections; `cloudctl class collect` takes a folder from the servers";

    fn columns(&self, _: u64) -> Fields {
        let total = self.collected + self.waiting + self.missing;
        let saved = format!("{} of {total} saved", self.collected);
        let state = match (self.begun, self.waiting, self.missing) {
            (false, ..) => Value::new("planned", Tone::Neutral),
            (true, 0, 0) => Value::new(saved, Tone::Good),
            (true, 0, _) => Value::new(saved, Tone::Warning),
            (true, ..) => Value::new(format!("collecting, {saved}"), Tone::Busy),
        };
        Fields::new("COLLECTION", &self.name)
            .with("FOLDER", &self.folder)
            .with("DEADLINE", time(self.deadline_ms))
            .with("STATE", state)
    }
}

impl View for Exam {
    const NONE: &str = "no exam; `cloudctl class exam` plans one";

    fn columns(&self, _: u64) -> Fields {
        let state = match (self.running, self.unconfirmed.len()) {
            (false, _) => Value::new("planned", Tone::Neutral),
            (true, 0) => Value::new("cut off", Tone::Good),
            (true, count) => Value::new(format!("{count} not confirmed"), Tone::Warning),
        };
        let students = match self.students.len() {
            ..=NAMED_MAX => self.students.join(", "),
            count => plural(count, "project"),
        };
        Fields::new("EXAM FOR", students)
            .with("BEGINS", time(self.begins_at_ms))
            .with("ENDS", time(self.ends_at_ms))
            .with("STATE", state)
    }
}

impl View for Attendee {
    const NONE: &str = "no assistants; `cloudctl class assistant` adds one";

    fn columns(&self, _: u64) -> Fields {
        let state = match (self.joined, self.invitation_lapsed) {
            (true, _) => "yes",
            (false, true) => "no, and the link has expired; add them again",
            (false, false) => "no",
        };
        Fields::new("ASSISTANT", &self.email)
            .with("LOGGED IN", state)
            .with("LINK TO PASS ON", Value::code(&self.invitation_url))
    }
}
