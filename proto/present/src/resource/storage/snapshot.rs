//! Snapshots of instances' disks.

use nube_proto::v1::{DiskUse, Snapshot};

use super::image::consistency;
use crate::text::{amount_mib, mib, money, time};
use crate::view::{Fields, Heading, Value, View};

fn stored(snapshot: &Snapshot) -> String {
    let disk_bytes = snapshot.disk.as_ref().map_or(0, |disk| disk.size_bytes);
    let memory_bytes = snapshot
        .memory
        .as_ref()
        .map_or(0, |memory| memory.stored_bytes);
    amount_mib(disk_bytes.saturating_add(memory_bytes).div_ceil(1 << 20))
}

impl View for Snapshot {
    const NONE: &str = "no snapshots; `cloudctl snapshot create NAME --from INSTANCE` makes one";

    fn columns(&self, _: u64) -> Fields {
        let instance = match self.instance_name.as_str() {
            "" => Value::from("-").brief("deleted"),
            name => Value::link(name, "instance", &self.instance_id),
        };
        let copy = match self.disk_use() {
            _ if self.memory.is_some() => "with memory",
            DiskUse::Unspecified => "-",
            DiskUse::AtRest => "frozen",
            DiskUse::WrittenTo => "crash-consistent",
            DiskUse::Off => "off",
        };
        Fields::new("NAME", &self.name)
            .with("INSTANCE", instance)
            .with("COPY", copy)
            .with(
                Heading::right("DISK").terminal_only(),
                mib(self.virtual_size_bytes >> 20),
            )
            .with(Heading::right("STORED"), stored(self))
            .with(
                Heading::right("A MONTH")
                    .wide_or_console()
                    .in_console("Per month"),
                Value::from(money(self.price_nanos_per_month, 4))
                    .brief(crate::text::cents(self.price_nanos_per_month)),
            )
            .with(
                Heading::new("CREATED").in_console("Taken"),
                time(self.created_at_ms),
            )
            .with(Heading::new("ID").wide_only(), &self.id)
            .with(
                Heading::new("LABELS").console_only(),
                Value::labels(&self.labels),
            )
    }

    fn details(&self) -> Fields {
        let instance = match self.instance_name.as_str() {
            "" => format!("{}, deleted", self.instance_id),
            name => format!("{name} ({})", self.instance_id),
        };
        let price = money(self.price_nanos_per_month, 4);
        let copy = match &self.memory {
            Some(memory) => format!(
                "with the memory of a {}, which paused for {} ms",
                memory.instance_type, memory.pause_ms
            ),
            None => consistency(self.disk_use()).to_owned(),
        };
        let copy_problem = self
            .memory
            .as_ref()
            .map_or("", |memory| &memory.copy_problem);
        Fields::new("name", &self.name)
            .with("id", &self.id)
            .with("instance", instance)
            .with("image", &self.image_id)
            .with("disk", mib(self.virtual_size_bytes >> 20))
            .with("stored", format!("{}, {price} a month", stored(self)))
            .with("copy", copy)
            .with_if(!copy_problem.is_empty(), "no running copies", copy_problem)
            .with_if(!self.lab_snapshot.is_empty(), "part of", &self.lab_snapshot)
            .with_labels_and_age(&self.labels, self.created_at_ms)
    }

    fn summary(&self) -> Value {
        format!("of {}", self.instance_name).into()
    }
}
