//! What a restore or a recovery does to each disk.

use nube_proto::v1::{DiskFill, RestoredDisk};

use crate::text::{age, or_dash, time};
use crate::view::{Fields, Heading, Tone, Value, View};

/// Returns `root disk` or `volume NAME`.
pub fn disk_name(disk: &RestoredDisk) -> String {
    match disk.volume_name.as_str() {
        "" => "root disk".to_owned(),
        name => format!("volume {name}"),
    }
}

impl View for RestoredDisk {
    const NONE: &str = "no disk is restored";

    fn columns(&self, now_ms: u64) -> Fields {
        let data = match self.fill() {
            DiskFill::Backup => Value::new(&self.backup_name, Tone::Good),
            DiskFill::Image => Value::new("no backup: new from its image", Tone::Warning),
            DiskFill::Lost => Value::new("no backup: lost", Tone::Bad),
            DiskFill::OlderCopy => Value::new("older copy on the host", Tone::Warning),
            DiskFill::Unchanged | DiskFill::Unspecified => Value::new("unchanged", Tone::Neutral),
        };
        let taken_at_ms = Some(self.backup_created_at_ms).filter(|at_ms| *at_ms != 0);
        Fields::new("PROJECT", &self.project_name)
            .with("INSTANCE", or_dash(&self.instance_name))
            .with("DISK", disk_name(self))
            .with("DATA", data)
            .with(
                Heading::right("AGE"),
                taken_at_ms.map_or("-".to_owned(), |at_ms| age(at_ms, now_ms)),
            )
            .with(
                Heading::new("TAKEN").wide_only(),
                taken_at_ms.map_or("-".to_owned(), time),
            )
    }
}
