//! Instance types.

use nube_proto::v1::InstanceType;

use super::instance::kind_title;
use crate::text::{amount, kind_word, mib, money};
use crate::view::{Fields, Value, View};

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
        Fields::new("NAME|Type", Value::from(&self.name).detail(retired))
            .with(
                "FOR",
                Value::from(kind_word(self.kind())).brief(kind_title(self.kind())),
            )
            .with(">VCPUS", self.vcpus)
            .with(">MEMORY", mib(self.memory_mib))
            .with(">DISK", mib(self.disk_mib))
            .with("->PRICE/HOUR", money(self.price_nanos_per_hour, 4))
            .with(">PRICE/MONTH|Month (730 h)", monthly)
            .with("-CURRENCY", &self.currency)
            .with("?ALIASES", self.aliases.join(" "))
            .with("-", retired)
            .with("+DISK LIMITS", Value::items(limits, ", "))
            .with(
                "?MBIT/S|Mbit/s",
                bandwidth.map(|mbit| mbit.to_string()).unwrap_or_default(),
            )
            .with(
                "+NESTING",
                if self.nested_virtualization {
                    "yes"
                } else {
                    ""
                },
            )
    }
}
