//! Instance types.

use nube_proto::v1::InstanceType;

use super::instance::kind_title;
use crate::text::{amount, kind_word, mib, money};
use crate::view::{Fields, Heading, Value, View};

impl View for InstanceType {
    const NONE: &str = "no instance types";

    fn columns(&self, _: u64) -> Fields {
        let limits = [
            (self.disk_iops, "IOPS"),
            (self.disk_mib_per_second, "MiB/s"),
        ];
        let limits = limits.iter().filter(|(limit, _)| *limit > 0);
        let limits = limits.map(|(limit, unit)| format!("{limit} {unit}"));
        let bandwidth = Some(self.bandwidth_mbit_per_second).filter(|mbit| *mbit > 0);
        let retired = if self.retired { "retired" } else { "" };
        let rounded = format!("{} {}", amount(self.price_nanos_per_month), self.currency);
        let monthly = Value::from(money(self.price_nanos_per_month, 2)).brief(rounded);
        Fields::new(
            Heading::new("NAME").in_console("Type"),
            Value::from(&self.name).detail(retired),
        )
        .with(
            "FOR",
            Value::from(kind_word(self.kind())).brief(kind_title(self.kind())),
        )
        .with(Heading::right("VCPUS"), self.vcpus)
        .with(Heading::right("MEMORY"), mib(self.memory_mib))
        .with(Heading::right("DISK"), mib(self.disk_mib))
        .with(
            Heading::right("PRICE/HOUR").terminal_only(),
            money(self.price_nanos_per_hour, 4),
        )
        .with(
            Heading::right("PRICE/MONTH").in_console("Month (730 h)"),
            monthly,
        )
        .with(Heading::new("CURRENCY").terminal_only(), &self.currency)
        .with(Heading::new("ALIASES").if_used(), self.aliases.join(" "))
        .with(Heading::new("").terminal_only(), retired)
        .with(
            Heading::new("DISK LIMITS").wide_only(),
            Value::items(limits, ", "),
        )
        .with(
            Heading::new("MBIT/S").if_used(),
            bandwidth.map(|mbit| mbit.to_string()).unwrap_or_default(),
        )
        .with(
            Heading::new("NESTING").wide_only(),
            if self.nested_virtualization {
                "yes"
            } else {
                ""
            },
        )
        .with(
            Heading::new("RELEASES MEMORY").if_used(),
            if self.releases_memory { "yes" } else { "" },
        )
        .with(
            Heading::new("DEVICES").if_used(),
            self.devices
                .as_ref()
                .map(crate::room::devices)
                .unwrap_or_default(),
        )
    }
}
