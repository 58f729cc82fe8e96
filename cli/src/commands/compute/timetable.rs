//! `timetable`, and the options that it shares with `class hours`.

use clap::{Args, Subcommand};
use jiff::tz::TimeZone;
use nube_client::error::{Error, Result};
use nube_present::resource::identity::class::parse_lead;
use nube_present::sleep::timetable;
use nube_proto::v1::{SetTimetableRequest, Timetable};

use crate::commands::App;
use crate::complete;

// A doc comment here would replace the command's help in clap.
#[derive(Debug, Args)]
pub struct Week {
    /// Days and times of a 24-hour clock, such as 'Mon,Wed 10:00-12:00, Fri 8:15-9:45' or 'Mon-Fri 8-18'.
    #[arg(required = true)]
    lessons: Vec<String>,
    /// A time zone such as Europe/Berlin, whose summer time it follows. Default: this machine's.
    #[arg(long)]
    zone: Option<String>,
    /// Start this long before each lesson, at most 2h.
    #[arg(long, value_name = "DURATION", value_parser = parse_lead, default_value = "5m")]
    lead: u32,
}

impl Week {
    /// The default of `--lead`.
    const LEAD_SECONDS: u32 = 5 * 60;

    pub fn new(lessons: String, zone: Option<String>, lead: Option<u32>) -> Self {
        Self {
            lessons: vec![lessons],
            zone,
            lead: lead.unwrap_or(Self::LEAD_SECONDS),
        }
    }

    pub fn message(self, binding: bool) -> Result<Timetable> {
        let zone = self
            .zone
            .or_else(|| TimeZone::system().iana_name().map(str::to_owned));
        let unnamed = || {
            Error::usage("this machine's time zone has no name")
                .hint("give one, as in --zone Europe/Berlin")
        };
        Ok(Timetable {
            lessons: self.lessons.join(" "),
            time_zone: zone.ok_or_else(unnamed)?,
            lead_seconds: self.lead,
            binding,
            ..Timetable::default()
        })
    }
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Start an instance at set times of the week, and put it to sleep after them.
    ///
    /// In between, a connection wakes it as usual. `show` has the timetable.
    #[command(
        after_help = "Example: cloudctl timetable set web 'Mon-Fri 8-18' --zone Europe/Berlin"
    )]
    Set {
        /// Name or id of the instance.
        #[arg(add = complete::names("instance"))]
        instance: String,
        #[command(flatten)]
        week: Week,
    },
    /// Remove an instance's timetable.
    Remove {
        /// Name or id of the instance.
        #[arg(add = complete::names("instance"))]
        instance: String,
    },
}

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let (instance, week) = match verb {
        Verb::Set { instance, week } => (instance, Some(week.message(false)?)),
        Verb::Remove { instance } => (instance, None),
    };
    let client = app.client()?;
    let request = SetTimetableRequest {
        request_id: client.request_id(),
        instance,
        timetable: week,
    };
    let instance = client.call("set timetable", request).await?;
    let described = instance
        .timetable
        .as_ref()
        .map_or("no timetable".to_owned(), timetable);
    app.output
        .line(&instance, &format!("{}: {described}", instance.name))
}
