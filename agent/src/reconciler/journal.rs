//! The agent's durable state: one small file per instance, the agent epoch, the term of the last
//! leader that it followed, its cluster, the controllers' addresses, and the directory's marks.
//!
//! Files are replaced by write, fsync and rename, so a crash leaves the old or the new version.
//! Temporary files are removed at start. An unreadable record is moved aside and its instance
//! treated as unrecorded, so that a damaged file does not stop the host.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::{fs, io};

use nube_os::durable;
use nube_types::lineage::Lineage;
use nube_types::{InstanceId, NodeId};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use crate::reconciler::instance::record::Record;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("journal: {step} `{}`", path.display())]
    Io {
        step: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// A number file holds something else. Guessing a number could repeat one.
    #[error("journal: `{}` does not hold a number; restore it or move it away", path.display())]
    NotANumber { path: PathBuf },
}

/// The marks by which the cluster recognizes this data directory.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Marks {
    pub lineage: Lineage,
    /// The host that made the newest mark. The next two fields also describe that mark.
    pub owner: NodeId,
    pub at_ms: u64,
    pub agent_epoch: u64,
}

/// The files under `data_dir/journal`.
#[derive(Debug, Clone)]
pub struct Journal {
    dir: PathBuf,
}

impl Journal {
    /// Opens or makes the directory, for this user only.
    pub fn open(data_dir: &Path) -> Result<Self, Error> {
        let dir = data_dir.join("journal");
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir);
        created.map_err(|e| io_error("create", &dir, e))?;
        let journal = Self { dir };
        for path in journal.files()? {
            if path
                .extension()
                .is_some_and(|ending| ending == durable::UNFINISHED)
            {
                fs::remove_file(&path).map_err(|e| io_error("remove", &path, e))?;
            }
        }
        Ok(journal)
    }

    /// All records that can be read.
    pub fn load(&self) -> Result<BTreeMap<InstanceId, Record>, Error> {
        let mut records = BTreeMap::new();
        for path in self.files()? {
            if path.extension().is_none_or(|ending| ending != "json") {
                continue;
            }
            let bytes = fs::read(&path).map_err(|e| io_error("read", &path, e))?;
            match serde_json::from_slice::<Record>(&bytes) {
                Ok(record) if path == self.path(record.instance) => {
                    records.insert(record.instance, record);
                }
                parsed => {
                    let error = parsed.err().map(|e| e.to_string());
                    tracing::error!(path = %path.display(), error, "unreadable record is moved aside");
                    let aside = path.with_extension("unreadable");
                    fs::rename(&path, &aside).map_err(|e| io_error("rename", &path, e))?;
                }
            }
        }
        Ok(records)
    }

    pub fn write(&self, record: &Record) -> Result<(), Error> {
        let path = self.path(record.instance);
        let bytes = serde_json::to_vec(record)
            .map_err(|e| io_error("encode", &path, io::Error::other(e)))?;
        nube_failpoint::reach("journal-before");
        if let Err(error) = self.exchange(&path, &bytes) {
            // After a crash it could still be a record, so it must not be overwritten.
            remove(&self.spare())?;
            return Err(io_error("write", &path, error));
        }
        nube_failpoint::reach("journal-after");
        Ok(())
    }

    /// Replaces a record, and keeps the old file for the next one. Creating and freeing a file for
    /// each step would cost more than the write. One task writes all records.
    fn exchange(&self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let spare = self.spare();
        let mut options = fs::OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .mode(durable::SECRET)
            .open(&spare)?;
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_data()?;
        match renameat_with(CWD, &spare, CWD, path, RenameFlags::EXCHANGE) {
            Ok(()) => durable::sync_directory(&self.dir),
            // It is the first record, or the file system cannot exchange.
            Err(Errno::NOENT | Errno::INVAL | Errno::NOSYS) => durable::rename(&spare, path),
            Err(error) => Err(error.into()),
        }
    }

    fn spare(&self) -> PathBuf {
        self.dir.join("record").with_extension(durable::UNFINISHED)
    }

    /// Deletes an instance's record. Idempotent.
    pub fn forget(&self, instance: InstanceId) -> Result<(), Error> {
        remove(&self.spare())?;
        match remove(&self.path(instance))? {
            true => durable::sync_directory(&self.dir).map_err(|e| io_error("sync", &self.dir, e)),
            false => Ok(()),
        }
    }

    /// Notes which cluster this host belongs to. A restored cluster is a new one, and counts on
    /// from its backup, so the records lose the previous cluster's generations and reboot counts.
    /// `former_name` is what an earlier release has stored for the same cluster.
    pub fn join(self, cluster: &str, former_name: &str) -> Result<Self, Error> {
        let path = self.dir.join("cluster");
        match fs::read_to_string(&path) {
            Ok(previous) if previous == cluster => return Ok(self),
            Ok(previous) if previous == former_name => {}
            Ok(_) => {
                for record in self.load()?.into_values() {
                    self.write(&record.unnumbered())?;
                }
                // The stored addresses are those of the old cluster.
                self.set_controllers(&[])?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error("read", &path, error)),
        }
        self.replace(&path, cluster.as_bytes())?;
        Ok(self)
    }

    /// Increments the agent epoch. It is durable before it is used, so no two agent processes share
    /// one.
    pub fn next_agent_epoch(&self) -> Result<u64, Error> {
        // The marks have a copy of the epoch, so the loss of one file does not lock the host out.
        let marked_epoch = self.marks()?.map_or(0, |marks| marks.agent_epoch);
        let epoch = self
            .number("agent_epoch")?
            .max(marked_epoch)
            .saturating_add(1);
        self.replace(&self.dir.join("agent_epoch"), epoch.to_string().as_bytes())?;
        Ok(epoch)
    }

    /// Returns the directory's marks. A damaged file counts as none, so the host proves nothing.
    pub fn marks(&self) -> Result<Option<Marks>, Error> {
        let path = self.dir.join("marks");
        match fs::read(&path) {
            Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error("read", &path, error)),
        }
    }

    pub fn set_marks(&self, marks: &Marks) -> Result<(), Error> {
        let path = self.dir.join("marks");
        let bytes = serde_json::to_vec(marks)
            .map_err(|e| io_error("encode", &path, io::Error::other(e)))?;
        durable::replace(&path, &bytes, 0o600).map_err(|e| io_error("write", &path, e))
    }

    pub fn leader_term(&self) -> Result<u64, Error> {
        self.number("leader_term")
    }

    pub fn set_leader_term(&self, term: u64) -> Result<(), Error> {
        self.replace(&self.dir.join("leader_term"), term.to_string().as_bytes())
    }

    /// The controllers' addresses from the last leader; empty if none was received.
    pub fn controllers(&self) -> Result<Vec<String>, Error> {
        let path = self.dir.join("controllers");
        match fs::read_to_string(&path) {
            Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(io_error("read", &path, error)),
        }
    }

    /// The addresses must be validated: they are stored one per line.
    pub fn set_controllers(&self, controllers: &[String]) -> Result<(), Error> {
        let text = controllers.join("\n");
        self.replace(&self.dir.join("controllers"), text.as_bytes())
    }

    /// Reads a file that holds one number. A missing file counts as 0.
    fn number(&self, name: &str) -> Result<u64, Error> {
        let path = self.dir.join(name);
        match fs::read_to_string(&path) {
            Ok(text) => text.trim().parse().map_err(|_| Error::NotANumber { path }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(io_error("read", &path, error)),
        }
    }

    fn replace(&self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        nube_failpoint::reach("journal-before");
        durable::replace(path, bytes, 0o600).map_err(|e| io_error("write", path, e))?;
        nube_failpoint::reach("journal-after");
        Ok(())
    }

    fn path(&self, instance: InstanceId) -> PathBuf {
        self.dir.join(format!("{instance}.json"))
    }

    fn files(&self) -> Result<Vec<PathBuf>, Error> {
        let listed = fs::read_dir(&self.dir).and_then(|entries| {
            entries
                .map(|entry| entry.map(|entry| entry.path()))
                .collect()
        });
        listed.map_err(|e| io_error("list", &self.dir, e))
    }
}

/// Returns whether the file existed.
fn remove(path: &Path) -> Result<bool, Error> {
    match fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io_error("remove", path, error)),
    }
}

fn io_error(step: &'static str, path: &Path, source: io::Error) -> Error {
    Error::Io {
        step,
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::reconciler::instance::LocalInstance;
    use crate::reconciler::instance::record::Step;

    fn record(n: u64) -> Record {
        let mut machine = LocalInstance::new(InstanceId(n));
        machine.phase = crate::reconciler::instance::Phase::Running;
        machine.record().expect("a running instance has a record")
    }

    #[test]
    fn controllers_are_remembered() {
        let dir = tempfile::tempdir().expect("dir");
        let journal = Journal::open(dir.path()).expect("open");
        assert_eq!(journal.controllers().expect("none"), Vec::<String>::new());
        let list = ["c1:7000".to_owned(), "10.0.0.2:7000".to_owned()];
        journal.set_controllers(&list).expect("write");
        let again = Journal::open(dir.path()).expect("open");
        assert_eq!(again.controllers().expect("read"), list);
        assert!(
            again.load().expect("load").is_empty(),
            "no record of a guest"
        );
    }

    #[test]
    fn records_come_back_and_are_forgotten() {
        let dir = tempfile::tempdir().expect("dir");
        let journal = Journal::open(dir.path()).expect("open");
        journal.write(&record(1)).expect("write");
        let stopping = Record {
            step: Step::Stopping,
            ..record(1)
        };
        journal.write(&stopping).expect("write");
        journal.write(&record(2)).expect("write");
        journal.forget(InstanceId(2)).expect("forget");
        journal.forget(InstanceId(3)).expect("absent is fine");
        let journal = Journal::open(dir.path()).expect("open");
        assert_eq!(
            journal.load().expect("load"),
            BTreeMap::from([(InstanceId(1), stopping)])
        );
    }

    #[test]
    fn a_reused_file_keeps_nothing_of_its_longer_record() {
        let dir = tempfile::tempdir().expect("dir");
        let journal = Journal::open(dir.path()).expect("open");
        let long = Record {
            reboots: Some(u64::MAX),
            ..record(1)
        };
        for written in [long, record(1), record(2), record(2), record(1)] {
            journal.write(&written).expect("write");
            assert_eq!(journal.load().expect("load")[&written.instance], written);
        }
        for id in [1, 2] {
            journal.forget(InstanceId(id)).expect("forget");
        }
        assert_eq!(journal.files().expect("list"), Vec::<PathBuf>::new());
    }

    #[test]
    fn a_crash_at_any_byte_leaves_the_old_record() {
        let dir = tempfile::tempdir().expect("dir");
        let journal = Journal::open(dir.path()).expect("open");
        journal.write(&record(1)).expect("write");
        let new = serde_json::to_vec(&Record {
            step: Step::Stopping,
            ..record(1)
        })
        .expect("json");
        let tmp = journal.spare();
        for cut in 0..=new.len() {
            // The crash came before the rename: a tmp file of any length.
            fs::write(&tmp, &new[..cut]).expect("tmp");
            let journal = Journal::open(dir.path()).expect("open");
            assert_eq!(
                journal.load().expect("load")[&InstanceId(1)],
                record(1),
                "cut {cut}"
            );
            assert!(!tmp.exists());
        }
    }

    #[test]
    fn a_damaged_record_is_moved_aside_at_any_length() {
        let bytes = serde_json::to_vec(&record(1)).expect("json");
        for cut in 0..bytes.len() {
            let dir = tempfile::tempdir().expect("dir");
            let journal = Journal::open(dir.path()).expect("open");
            journal.write(&record(2)).expect("write");
            fs::write(journal.path(InstanceId(1)), &bytes[..cut]).expect("damage");
            let loaded = journal.load().expect("load");
            assert_eq!(
                loaded.keys().collect::<Vec<_>>(),
                [&InstanceId(2)],
                "cut {cut}"
            );
            assert!(
                journal
                    .path(InstanceId(1))
                    .with_extension("unreadable")
                    .exists()
            );
        }
    }

    #[test]
    fn a_record_under_another_name_is_ignored() {
        let dir = tempfile::tempdir().expect("dir");
        let journal = Journal::open(dir.path()).expect("open");
        let bytes = serde_json::to_vec(&record(1)).expect("json");
        fs::write(journal.path(InstanceId(9)), bytes).expect("write");
        assert!(journal.load().expect("load").is_empty());
    }

    #[test]
    fn each_agent_start_has_its_own_epoch() {
        let dir = tempfile::tempdir().expect("dir");
        let journal = Journal::open(dir.path()).expect("open");
        assert_eq!(journal.next_agent_epoch().expect("epoch"), 1);
        let journal = Journal::open(dir.path()).expect("open");
        assert_eq!(journal.next_agent_epoch().expect("epoch"), 2);
        fs::write(dir.path().join("journal/agent_epoch"), "").expect("damage");
        assert!(matches!(
            journal.next_agent_epoch(),
            Err(Error::NotANumber { .. })
        ));
    }

    #[test]
    fn files_are_private() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().expect("dir");
        let journal = Journal::open(dir.path()).expect("open");
        journal.write(&record(1)).expect("write");
        let mode = |path: &Path| fs::metadata(path).expect("file").permissions().mode() & 0o777;
        assert_eq!(mode(&journal.path(InstanceId(1))), 0o600);
        assert_eq!(mode(&journal.dir), 0o700);
    }
}
