//! Arguments of the `class` commands for the middle of a term.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::args::Confirm;
use crate::commands::compute::timetable::Week;
use crate::commands::identity::class::args::Students;

#[derive(Debug, Subcommand)]
pub enum Term {
    /// Show the class's hours, exams, handouts, collections, assistants and removed students.
    Status(Name),
    HandOut(HandOut),
    /// End a handout. The servers that have its files keep them.
    Withdraw {
        #[command(flatten)]
        class: Name,
        /// Name or id of the handout.
        handout: String,
    },
    Collect(Collect),
    /// Save a collection as a ZIP archive, with a folder for each student.
    Download {
        #[command(flatten)]
        class: Name,
        /// Name of the collection.
        collection: String,
        /// A file that does not exist, or `-` for standard output. Default: NAME-COLLECTION.zip.
        #[arg(long, value_name = "FILE")]
        to: Option<PathBuf>,
    },
    /// Delete a collection with its backups, or cancel a planned one.
    DeleteCollection {
        #[command(flatten)]
        class: Name,
        /// Name of the collection.
        collection: String,
        #[command(flatten)]
        confirm: Confirm,
    },
    Exam(Exam),
    Hours(Hours),
    /// Hold a lesson outside the class's hours, from now on.
    Open {
        #[command(flatten)]
        class: Name,
        /// A duration such as 2h, or a time such as 16:00 in this machine's time zone.
        #[arg(long, value_name = "TIME")]
        until: String,
    },
    /// Add an assistant, or remove one.
    ///
    /// An assistant can see the class, open, start, stop and reset its servers, hand out and collect.
    /// They see no money, and cannot change limits, the roster, the template, hours or exams.
    Assistant {
        #[command(flatten)]
        class: Name,
        /// The assistant's e-mail address.
        email: String,
        /// End their access to the class.
        #[arg(long)]
        remove: bool,
    },
}

#[derive(Debug, Args)]
pub struct Name {
    /// Name of the class.
    #[arg(value_name = "NAME")]
    pub class: String,
}

/// Copy a file or folder of at most 64 MiB to the students' servers.
///
/// A stopped or sleeping server gets it when it next runs, and every server again after a reset. A
/// server that has a file or folder of this name keeps it, unless you pass --replace.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl class hand-out linux ./exercise-1")]
pub struct HandOut {
    #[command(flatten)]
    pub class: Name,
    /// The file or folder on this machine.
    pub path: PathBuf,
    /// E-mail addresses, teams or child projects. Default: the whole class.
    #[arg(value_name = "STUDENT")]
    pub students: Vec<String>,
    /// The folder of the servers that it goes into.
    #[arg(long, value_name = "FOLDER", default_value = "/root")]
    pub to: String,
    /// Overwrite files of the same name, with what the students have written in them.
    #[arg(long)]
    pub replace: bool,
}

/// Take a folder from every student's server, now or at a deadline.
///
/// Each server pauses until it is backed up. Without --at, the command waits, and saves the ZIP
/// archive. It also works at a spending limit and after the class's end.
#[derive(Debug, Args)]
#[command(
    after_help = "Example: cloudctl class collect linux exercise-1 --name ex1 --at '2027-02-01 12:00'"
)]
pub struct Collect {
    #[command(flatten)]
    pub class: Name,
    /// The folder or file in the servers. A relative path begins in /root.
    pub folder: String,
    /// A name for `class download`. A planned collection with this name is replaced. Default: the
    /// folder's name and the time.
    #[arg(long, value_name = "COLLECTION")]
    pub name: Option<String>,
    /// The deadline: a time such as 14:30 or '2027-02-01 12:00' in this machine's time zone, the end
    /// of a day such as 2027-02-01, or a duration such as 2h.
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// A file that does not exist, or `-` for standard output. Default: NAME-COLLECTION.zip.
    #[arg(long, value_name = "FILE", conflicts_with = "at")]
    pub to: Option<PathBuf>,
}

/// Cut the students' projects off from the outside for a set time.
///
/// Their terminals and screens keep working. Run it again to change the times, also for single
/// students. It does not control the students' own computers.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl class exam linux --from '2027-02-01 10:00' --until 90m")]
pub struct Exam {
    #[command(flatten)]
    pub students: Students,
    /// A time such as 10:00 or '2027-02-01 10:00' in this machine's time zone. Default: now.
    #[arg(long, value_name = "TIME")]
    pub from: Option<String>,
    /// A time, or the exam's duration, such as 90m.
    #[arg(long, value_name = "TIME", required_unless_present = "end")]
    pub until: Option<String>,
    /// End the exam now, or cancel a planned one.
    #[arg(long, conflicts_with_all = ["from", "until"])]
    pub end: bool,
}

/// Start the servers ahead of each lesson, and put them to sleep after it.
#[derive(Debug, Args)]
#[command(
    after_help = "Example: cloudctl class hours linux 'Mon,Wed 10:00-12:00' --zone Europe/Berlin --binding"
)]
pub struct Hours {
    #[command(flatten)]
    pub class: Name,
    #[command(flatten)]
    pub week: Week,
    /// Students cannot start or wake their servers between lessons.
    #[arg(long)]
    pub binding: bool,
    /// Remove the hours.
    #[arg(long, conflicts_with_all = ["lessons", "zone", "lead", "binding"])]
    pub remove: bool,
}
