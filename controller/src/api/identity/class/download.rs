//! Builds the archive of a collection from its backups. What fails for one student becomes a line of
//! the results, and the others are still read.

use std::collections::BTreeSet;
use std::sync::Arc;

use nube_present::text::{bytes, plural, time};
use nube_proto::v1::{self, DownloadBackupFilesResponse as Part};
use nube_state::identity::class::collection::{Collection, Submission};
use nube_state::identity::class::{self, Class};
use nube_state::storage::image::DiskUse;
use nube_state::storage::volume::Content;
use nube_state::{Backup, State};
use nube_types::limits::{BACKUP_DOWNLOAD_ENTRIES_MAX, COLLECTION_ENTRIES_MAX};
use tonic::{Code, Status};

use super::view;
use crate::api::storage::backup::archive::safe_name;
use crate::api::storage::backup::download::{Copied, Download};
use crate::api::storage::backup::reader::{Reader, Wanted};
use crate::auth::Caller;
use crate::context::SharedContext;
use crate::wire::status;
use crate::wire::stream::BoxStream;

const RESULTS_FILE: &str = "RESULTS.txt";
const NOTES_PER_STUDENT_MAX: usize = 100;

/// One server of a student.
struct StudentServer {
    /// The name of the student's folder in the archive.
    name: String,
    /// The server's name in its lab, which names a subfolder. It is empty in a class without a lab.
    server: String,
    /// The error says why there is no backup.
    backup: Result<Backup, String>,
    /// Names the backup of the last disk that a reset had replaced before the deadline.
    reset_note: Option<String>,
}

struct Job {
    context: SharedContext,
    collection: Collection,
    students: Vec<StudentServer>,
    /// The name of the archive, and of the folder that holds all of it.
    top: String,
    download: Download,
}

impl StudentServer {
    /// Returns the folders that lead from the archive's top to its files.
    fn folders(&self) -> Vec<&str> {
        let folders = [self.name.as_str(), &self.server].into_iter();
        folders.filter(|folder| !folder.is_empty()).collect()
    }
}

fn backup_of(state: &State, submission: &Submission) -> Result<Backup, String> {
    match submission {
        Submission::Waiting { problem, .. } => Err(format!(
            "not collected yet; download it again later. {problem}"
        )),
        Submission::Missing(cause) => Err(cause.clone()),
        Submission::Collected(id) => state
            .backups
            .get(id)
            .cloned()
            .ok_or_else(|| "the project is being deleted".to_owned()),
    }
}

fn students(state: &State, class: &Class, collection: &Collection) -> Vec<StudentServer> {
    let mut students = Vec::new();
    let mut names = BTreeSet::new();
    for child in class::seats(state, class.parent, &class.name) {
        let submissions = collection.submissions(state, child.project).into_iter();
        let mut backups = Vec::from_iter(
            submissions.map(|(server, submission)| (server, backup_of(state, submission))),
        );
        if backups.is_empty() {
            if child.removed.is_some() {
                continue;
            }
            backups.push(("", Err("not in the class at the deadline".to_owned())));
        }
        // Some file systems ignore the case of names.
        let mut name = safe_name(&view::student(state, child));
        if !names.insert(name.to_lowercase()) {
            name = format!("{name} ({})", child.project);
        }
        for (server, backup) in backups {
            let is_of_server = |replaced: &Backup| {
                server.is_empty()
                    || backup
                        .as_ref()
                        .is_ok_and(|backup| backup.origin == replaced.origin)
            };
            let replaced =
                class::reset::replaced_disks(state, child.project).filter(|(disk, replaced)| {
                    disk.replaced_at < collection.deadline && is_of_server(replaced)
                });
            let reset_note = replaced.last().map(|(disk, backup)| {
                format!(
                    "its disk was replaced at {}; backup {} has the one before",
                    time(disk.replaced_at.0),
                    backup.name
                )
            });
            students.push(StudentServer {
                name: name.clone(),
                server: server.to_owned(),
                backup,
                reset_note,
            });
        }
    }
    students.sort_by(|left, right| left.name.cmp(&right.name));
    students
}

pub fn start(
    context: &SharedContext,
    state: &State,
    caller: &Caller,
    class: &Class,
    collection: &Collection,
) -> Result<BoxStream<Part>, Status> {
    if !collection.has_begun {
        let text = format!(
            "`{}` is collected at {}",
            collection.name,
            time(collection.deadline.0)
        );
        return Err(status::precondition("BEFORE_DEADLINE", text));
    }
    let share = context.backup_readers.take(caller.project);
    let share = share.ok_or_else(|| status::too_many("downloads and listings of backups"))?;
    let (download, parts) = Download::new(true);
    let mut job = Job {
        context: Arc::clone(context),
        collection: collection.clone(),
        students: students(state, class, collection),
        top: format!("{}-{}", class.name, collection.name),
        download,
    };
    tokio::spawn(async move {
        let _share = share;
        let result = job.run().await;
        job.download.conclude(result);
    });
    Ok(parts)
}

impl Job {
    async fn run(&mut self) -> Result<(), Status> {
        self.download.send_name(&self.top).await?;
        let students = std::mem::take(&mut self.students);
        // The archive's directory stays in memory, so each student gets an equal part of it.
        let entries_max =
            (COLLECTION_ENTRIES_MAX / students.len().max(1)).min(BACKUP_DOWNLOAD_ENTRIES_MAX);
        let mut missing = Vec::new();
        let mut collected = Vec::new();
        for student in &students {
            let name = student.folders().join("/");
            let result = match &student.backup {
                Ok(backup) => self.copy(student, backup, entries_max).await?,
                Err(cause) => Err(cause.clone()),
            };
            let note = String::from_iter(student.reset_note.iter().map(|note| format!("; {note}")));
            match result {
                Ok(summary) => collected.push(format!("{name}: {summary}{note}")),
                Err(cause) => missing.push(format!("{name}: {}{note}", cause.trim())),
            }
        }
        let is_container = |student: &StudentServer| {
            student
                .backup
                .as_ref()
                .is_ok_and(|backup| backup.content == Content::ContainerRoot)
        };
        let mut lines = vec![format!(
            "{} at {}",
            self.collection.folder,
            time(self.collection.deadline.0)
        )];
        if students.iter().any(is_container) {
            lines.push(
                "Files of the template that a student has not changed are left out.".to_owned(),
            );
        }
        lines.push(format!("\nMissing or incomplete: {}", missing.len()));
        lines.extend(missing.iter().cloned());
        lines.push(format!("\nCollected: {}", collected.len()));
        lines.extend(collected);
        self.download
            .add_text(&self.top, RESULTS_FILE, &lines)
            .await?;
        self.download.finish(missing).await
    }

    /// Adds a student's files, and returns their summary or what is wrong with them. The outer
    /// error ends the download.
    async fn copy(
        &mut self,
        student: &StudentServer,
        backup: &Backup,
        entries_max: usize,
    ) -> Result<Result<String, String>, Status> {
        let request = v1::BackupFilesRequest {
            path: self.collection.folder.clone(),
            ..Default::default()
        };
        let folder = [vec![self.top.as_str()], student.folders()].concat();
        let copying = async {
            let (reader, top) =
                Reader::open(&self.context, backup, &request, Wanted::WhatFits).await?;
            self.download.copy(reader, &top, &folder, entries_max).await
        };
        match copying.await {
            Ok(copied) => Ok(Ok(self.summary(backup, &copied))),
            Err(error) if self.download.has_stalled() => Err(error),
            // A lab's work is usually on some of its servers only.
            Err(error) if error.code() == Code::NotFound && !student.server.is_empty() => {
                Ok(Ok(format!("it had no {}", request.path)))
            }
            Err(error) if error.code() == Code::NotFound => {
                Ok(Err(format!("the server had no {}", request.path)))
            }
            Err(error) => Ok(Err(format!(
                "{} (backup {} in the student's project)",
                error.message(),
                backup.name
            ))),
        }
    }

    fn summary(&self, backup: &Backup, copied: &Copied) -> String {
        let mut notes = vec![format!(
            "{}, {}",
            plural(copied.files, "file"),
            bytes(copied.bytes)
        )];
        if self.collection.is_late(backup.created_at) {
            notes.push(format!(
                "late: backed up only at {}, so it may have later changes",
                time(backup.created_at.0)
            ));
        }
        if backup.created_at < self.collection.deadline {
            notes.push(format!(
                "the server had been restored, so this is its state of {}",
                time(backup.created_at.0)
            ));
        }
        if backup.disk_use == DiskUse::WrittenTo {
            notes.push("if the VM has no guest agent, what it saved in the last half minute may be missing".to_owned());
        }
        notes.extend(
            copied
                .left_out
                .iter()
                .take(NOTES_PER_STUDENT_MAX)
                .map(|line| format!("left out {line}")),
        );
        notes.join("\n    ")
    }
}
