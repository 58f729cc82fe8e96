//! Arguments of `class`.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};

use crate::args::Confirm;
use crate::commands::identity::child::args::Settings;
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Class {
    Create(Box<Create>),
    /// List the project's classes.
    #[command(visible_alias = "ls")]
    List,
    /// Show who has logged in, whose server runs, and what each has spent; also with -o csv.
    Show(Students),
    /// Start or wake the students' servers.
    Start(Students),
    /// Put the students' running servers to sleep.
    Sleep(Students),
    /// Shut the students' servers down.
    Stop(Students),
    /// Give the students' servers a new disk from the template.
    ///
    /// Each server's present disk is first backed up, and kept for 7 days.
    Reset {
        #[command(flatten)]
        students: Students,
        /// Bring back the disk from before the last reset instead.
        #[arg(long)]
        undo: bool,
        /// Undo every reset since a time such as 9:30, or within a duration such as 3h.
        #[arg(long, value_name = "TIME", requires = "undo", value_parser = past_time)]
        since: Option<u64>,
        /// Keep nothing: the files are lost at once.
        #[arg(long, conflicts_with = "undo")]
        discard: bool,
        #[command(flatten)]
        confirm: Confirm,
    },
    Template(Template),
    #[command(flatten)]
    Term(super::term::args::Term),
    /// Change the students' limits or their end. Those that you do not name stay.
    #[command(after_help = "Examples:
  cloudctl class update linux ann@example.edu --limit 8
  cloudctl class update linux --ends 30d")]
    Update {
        #[command(flatten)]
        students: Students,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Delete the students' projects with their contents, including protected instances.
    ///
    /// The deletion continues after the command returns. `class show` lists what is left.
    #[command(visible_alias = "rm")]
    Delete {
        #[command(flatten)]
        students: Students,
        #[command(flatten)]
        confirm: Confirm,
    },
    /// Open the serial console of a student's VM, or a shell in a container.
    Terminal(Server),
    /// Serve the screen of a student's VM to a VNC viewer on this machine, until Ctrl-C.
    Screen {
        #[command(flatten)]
        server: Server,
        /// TCP port on 127.0.0.1 [default: a free one].
        #[arg(long, value_name = "PORT")]
        port: Option<u16>,
    },
    /// Print the links of your open invitations that were not mailed, as CSV.
    Links {
        #[command(flatten)]
        students: Students,
        /// Write them to a file that only you can read. It is replaced if it exists.
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
}

/// Give each person or team of a roster a child project, an invitation and a server.
///
/// It first shows the plan and the highest possible cost. Run it again to continue after an
/// interruption, or with a changed roster to add and remove people. It asks before it removes
/// anybody, whose project then stays for its grace time.
///
/// The template and the limits apply to those who are added; `class update` changes the others'
/// limits. The default quota is one instance of the class's type. A new class cannot have
/// `--limit none` or `--ends never`.
#[derive(Debug, Args)]
#[command(mut_arg("limit", |limit| limit.required(true)), mut_arg("ends", |ends| ends.required(true)))]
#[command(after_help = "Example:
  cloudctl class create linux --roster students.csv --image lab --limit 5 --ends 90d")]
pub struct Create {
    /// Lower-case letters, digits and '-'.
    pub name: String,
    /// A CSV or xlsx file with a column of addresses, and optionally names and teams; or only
    /// addresses. At most 1000 people. `-` is standard input.
    #[arg(long, value_name = "FILE")]
    pub roster: PathBuf,
    /// The heading of the roster's column with the addresses or user names.
    #[arg(long, value_name = "HEADING")]
    pub email_column: Option<String>,
    /// The heading of the column with the teams, or `none` for a server for each person.
    #[arg(long, value_name = "HEADING")]
    pub team_column: Option<String>,
    /// Turn user names into addresses at this domain, such as example.edu.
    #[arg(long)]
    pub domain: Option<String>,
    /// Let the project of an earlier address or team continue under its new one.
    #[arg(long, value_name = "OLD=NEW", value_parser = nube_present::resource::identity::class::parse_rename)]
    pub rename: Vec<(String, String)>,
    /// The image of the servers: one of this project, or a public one.
    #[arg(long, value_name = "TEMPLATE", required_unless_present = "lab", add = complete::names("image"))]
    pub image: Option<String>,
    /// Give each student a copy of this lab of the project, in place of one server.
    #[arg(long, conflicts_with_all = ["image", "instance_type"], add = complete::names("lab"))]
    pub lab: Option<String>,
    /// Instance type. Default: the image's.
    #[arg(long = "type", value_name = "TYPE")]
    pub instance_type: Option<String>,
    /// The class's hours, such as 'Mon,Wed 10:00-12:00'. Its servers then need room only beside the
    /// classes that meet at the same time.
    #[arg(long, value_name = "LESSONS")]
    pub hours: Option<String>,
    /// The time zone of the hours, such as Europe/Berlin. Default: this machine's.
    #[arg(long, requires = "hours")]
    pub zone: Option<String>,
    /// Start the servers this long before each lesson, at most 2h. Default: 5m.
    #[arg(long, requires = "hours", value_name = "DURATION", value_parser = nube_present::resource::identity::class::parse_lead)]
    pub lead: Option<u32>,
    /// Let nobody start or wake the servers between lessons.
    #[arg(long, requires = "hours")]
    pub binding: bool,
    /// Send invitations although the site has single sign-on.
    #[arg(long)]
    pub invite: bool,
    /// The file for the invitations' links, if the site has no mail server. It is replaced if it
    /// exists. Default: NAME-links.csv.
    #[arg(long, value_name = "FILE")]
    pub links: Option<PathBuf>,
    /// Show the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub confirm: Confirm,
    #[command(flatten)]
    pub settings: Settings,
}

/// Change the image that the class's new and reset servers start from.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("source").required(true))]
#[command(after_help = "Example: cloudctl class template linux --from draft --reset")]
pub struct Template {
    /// Name of the class.
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub class: String,
    /// An image of this project, or a public one.
    #[arg(long, group = "source", add = complete::names("image"))]
    pub image: Option<String>,
    /// A lab of this project, of which each student gets a copy.
    #[arg(long, group = "source", add = complete::names("lab"))]
    pub lab: Option<String>,
    /// Make the template from this instance, as a new version of an image with the class's name.
    #[arg(long, group = "source", value_name = "INSTANCE", add = complete::names("instance"))]
    pub from: Option<String>,
    /// Then reset all servers, as `class reset` does.
    #[arg(long)]
    pub reset: bool,
    #[command(flatten)]
    pub confirm: Confirm,
}

#[derive(Debug, Args)]
pub struct Students {
    /// Name of the class.
    // To the API, an empty name means the children of all classes.
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub class: String,
    /// E-mail addresses, teams or child projects. Default: the whole class.
    #[arg(value_name = "STUDENT")]
    pub names: Vec<String>,
}

#[derive(Debug, Args)]
pub struct Server {
    /// Name of the class.
    #[arg(value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub class: String,
    /// An e-mail address, a team or a child project.
    pub student: String,
    /// Name or id of one of the student's instances, such as `lab-router`. Default: the oldest.
    #[arg(long, value_name = "INSTANCE")]
    pub instance: Option<String>,
}

fn past_time(text: &str) -> Result<u64, String> {
    let zone = jiff::tz::TimeZone::system();
    nube_present::resource::identity::child::parse_past(text, crate::output::now_ms(), &zone)
}

#[cfg(test)]
mod test {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use crate::args::Cli;

    #[test]
    fn a_class_has_a_time_zone_only_with_hours() {
        let parse = |options: &str| {
            let class = "os --roster roster.csv --image micro --limit 5 --ends 30d";
            let line = format!("cloudctl class create {class} {options}");
            Cli::command().try_get_matches_from(line.split(' '))
        };
        parse("--zone UTC --hours Mon,8-10").expect("it has hours");
        let error = parse("--zone UTC").expect_err("it has no hours");
        assert_eq!(error.kind(), ErrorKind::MissingRequiredArgument);
        assert!(error.to_string().contains("--hours"), "{error}");
    }
}
