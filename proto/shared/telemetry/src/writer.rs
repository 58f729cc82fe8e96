//! Writes metrics that are computed at scrape time. A thin layer over the library's encoder.

use std::fmt::{Debug, Error};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeCounterValue, EncodeGaugeValue, EncodeMetric,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

/// Takes metrics one after the other. After the first failure the rest is dropped; in
/// practice there is none, because the output is a string.
pub struct MetricsWriter<'a> {
    encoder: DescriptorEncoder<'a>,
    done: Result<(), Error>,
}

impl MetricsWriter<'_> {
    /// Writes one value that may rise and fall.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl EncodeGaugeValue) {
        let gauge = ConstGauge::new(value);
        self.put(
            name,
            help,
            |encoder| gauge.encode(encoder),
            MetricType::Gauge,
        );
    }

    /// Writes one value for each value of a label.
    pub fn gauges<W: AsRef<str>, V: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (W, V)>,
    ) {
        let encode_values = |mut encoder: prometheus_client::encoding::MetricEncoder<'_>| {
            for (label_value, value) in values {
                let labels = [(label, label_value.as_ref())];
                ConstGauge::new(value).encode(encoder.encode_family(&labels)?)?;
            }
            Ok(())
        };
        self.put(name, help, encode_values, MetricType::Gauge);
    }

    /// Writes one value that only grows. The library adds `_total` to the name.
    pub fn counter(&mut self, name: &str, help: &str, value: impl EncodeCounterValue) {
        let counter = ConstCounter::new(value);
        self.put(
            name,
            help,
            |encoder| counter.encode(encoder),
            MetricType::Counter,
        );
    }

    fn put(
        &mut self,
        name: &str,
        help: &str,
        encode: impl FnOnce(prometheus_client::encoding::MetricEncoder<'_>) -> Result<(), Error>,
        kind: MetricType,
    ) {
        if self.done.is_ok() {
            let encoder = self.encoder.encode_descriptor(name, help, None, kind);
            self.done = encoder.and_then(encode);
        }
    }
}

pub struct Collected<F>(F);

/// Makes a collector of a function.
pub fn collect<F>(fill: F) -> Box<dyn Collector>
where
    F: Fn(&mut MetricsWriter<'_>) + Send + Sync + 'static,
{
    Box::new(Collected(fill))
}

impl<F> Debug for Collected<F> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("Collected")
    }
}

impl<F: Fn(&mut MetricsWriter<'_>) + Send + Sync + 'static> Collector for Collected<F> {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let mut writer = MetricsWriter {
            encoder,
            done: Ok(()),
        };
        (self.0)(&mut writer);
        writer.done
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use prometheus_client::registry::Registry;

    #[test]
    fn each_form_is_written_as_prometheus_reads_it() {
        let mut registry = Registry::default();
        registry.register_collector(collect(|writer| {
            writer.gauge("a_bytes", "One", 7_u64);
            writer.gauges("b", "Two", "state", [("on", 1_i64), ("off", 0)]);
            writer.counter("c", "Three", 2_u64);
        }));
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string");
        assert_eq!(
            text,
            "# HELP a_bytes One\n# TYPE a_bytes gauge\na_bytes 7\n\
             # HELP b Two\n# TYPE b gauge\nb{state=\"on\"} 1\nb{state=\"off\"} 0\n\
             # HELP c Three\n# TYPE c counter\nc_total 2\n# EOF\n"
        );
    }
}
