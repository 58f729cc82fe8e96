//! Describes the schedule of the cluster's own backups.

use nube_proto::v1::ClusterBackupSchedule;

use crate::resource::storage::backup::interval;
use crate::text::{plural, time};
use crate::view::{Fields, View};

impl View for ClusterBackupSchedule {
    const NONE: &str = "";

    fn columns(&self, _: u64) -> Fields {
        self.details()
    }

    fn details(&self) -> Fields {
        if self.target.is_empty() {
            return Fields::new("target", "none; the cluster does not back itself up");
        }
        let newest = match self.last_backup_at_ms {
            0 => "none yet".to_owned(),
            at_ms => time(at_ms),
        };
        Fields::new("target", &self.target)
            .with("endpoint", &self.s3_endpoint)
            .with("region", &self.s3_region)
            .with("every", interval(self.every_seconds))
            .with("keeps", plural(self.keep as usize, "backup"))
            .with("encrypted", if self.encrypted { "yes" } else { "no" })
            .with_if(self.paused, "state", "paused since the restore")
            .with("newest", newest)
            .with("problem", &self.problem)
    }
}
