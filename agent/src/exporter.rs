//! Serves `/metrics`: the counters, and the gauges that are read at each scrape.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use nube_proto::v1::InstanceState;
use nube_telemetry::endpoint::{self, Source};
use nube_telemetry::process::field;
use nube_telemetry::prometheus_client::registry::Registry;
use nube_telemetry::writer::{MetricsWriter, collect};
use tokio::sync::watch;

use crate::config::Config;
use crate::metrics::events;
use crate::reconciler::report::View;

/// Starts the metrics endpoint if `metrics_listen` is set.
pub fn start(config: &Config, view: watch::Receiver<View>) {
    for link in 0..config.controllers.len() {
        // Create the gauge, so that a session that never opened is exported as 0.
        drop(events().session(link));
    }
    if let Some(address) = config.metrics_listen {
        let source = source(config.data_dir.clone(), view);
        tokio::spawn(endpoint::run(address, source));
    }
}

fn source(data_dir: PathBuf, view: watch::Receiver<View>) -> Arc<Source> {
    let mut registry = Registry::default();
    events().register(&mut registry);
    let version = env!("CARGO_PKG_VERSION");
    let process = nube_telemetry::process::collector(version, data_dir.clone());
    registry.register_collector(process);
    registry.register_collector(collect(move |writer| {
        guests(writer, &view.borrow());
        host(writer);
        writer.gauge(
            "nube_agent_image_cache_bytes",
            "Size of the image cache, including partial downloads",
            bytes_in(&data_dir.join("images")),
        );
    }));
    Source::new(registry, || match events().leader.get() {
        1 => Ok(()),
        _ => Err("no leader".to_owned()),
    })
}

fn guests(writer: &mut MetricsWriter<'_>, view: &View) {
    const STATES: [InstanceState; 8] = [
        InstanceState::Pending,
        InstanceState::Starting,
        InstanceState::Running,
        InstanceState::Stopping,
        InstanceState::Stopped,
        InstanceState::Deleting,
        InstanceState::Deleted,
        InstanceState::Failed,
    ];
    let label = |state: InstanceState| {
        let name = state.as_str_name().trim_start_matches("INSTANCE_STATE_");
        name.to_ascii_lowercase()
    };
    let mut counts: BTreeMap<String, u64> = STATES.map(|state| (label(state), 0)).into();
    for instance in view.instances.values() {
        *counts.entry(label(instance.state())).or_default() += 1;
    }
    let help = "Instances on this host by state, as reported";
    writer.gauges("nube_agent_instances", help, "state", counts);
    let has_process = |state| matches!(state, InstanceState::Running | InstanceState::Stopping);
    let machines = view.instances.values();
    let machines =
        machines.filter(|instance| has_process(instance.state()) && !instance.run_id.is_empty());
    writer.gauge(
        "nube_agent_machines",
        "Guest processes that are known to be running",
        machines.count(),
    );
    writer.gauge(
        "nube_agent_unknown_resources",
        "Resources on this host that belong to no known instance",
        view.unknown.len(),
    );
}

fn host(writer: &mut MetricsWriter<'_>) {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let bytes = |key: &str| field(&text, key).unwrap_or_default() * 1024;
    let total = bytes("MemTotal:");
    writer.gauge("nube_agent_host_memory_bytes", "Memory of this host", total);
    writer.gauge(
        "nube_agent_host_memory_available_bytes",
        "Available memory of this host",
        bytes("MemAvailable:"),
    );
}

/// Sums the sizes of a directory's files. It is not recursive: the cache has no subdirectories.
fn bytes_in(dir: &std::path::Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return 0;
    };
    let sizes = entries.filter_map(|entry| entry.ok()?.metadata().ok());
    sizes
        .filter(std::fs::Metadata::is_file)
        .map(|file| file.len())
        .sum()
}

#[cfg(test)]
mod test {
    use std::time::Duration;

    use super::*;
    use nube_proto::agent::v1::ObservedInstance;
    use nube_types::InstanceId;

    #[test]
    fn a_hosts_metrics_follow_its_view() {
        let seen = |n, state: InstanceState, run: &str| {
            let seen = ObservedInstance {
                state: state.into(),
                run_id: run.to_owned(),
                ..Default::default()
            };
            (InstanceId(n), seen)
        };
        let view = View {
            instances: imbl::OrdMap::from_iter([
                seen(1, InstanceState::Running, "r1"),
                seen(2, InstanceState::Running, "r2"),
                seen(3, InstanceState::Stopped, "r3"),
            ]),
            unknown: vec!["tap of nobody".to_owned()],
        };
        let mut registry = Registry::default();
        registry.register_collector(collect(move |writer| {
            guests(writer, &view);
            host(writer);
        }));
        events().register(&mut registry);
        let open = events().session_open(0);
        let mut text = String::new();
        let written = nube_telemetry::prometheus_client::encoding::text::encode;
        written(&mut text, &registry).expect("a string");
        for line in [
            "nube_agent_instances{state=\"running\"} 2\n",
            "nube_agent_instances{state=\"failed\"} 0\n",
            "nube_agent_machines 2\n",
            "nube_agent_unknown_resources 1\n",
            "nube_agent_session_open{controller=\"1\"} 1\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
        drop(open);
        assert!(!text.contains("tap of nobody"));
        assert_eq!(events().session(0).get(), 0);
    }

    #[test]
    fn dashboards_name_only_what_agents_export() {
        use nube_telemetry::names;
        events().verb("start", "done", Duration::from_millis(1));
        events().network_changes("routes", 0);
        drop(events().session(0));
        let (_sender, view) = watch::channel(View::default());
        let source = source("/nonexistent".into(), view);
        let page = source.page().expect("a page");
        names::check_reference("Agent", &page);
        let exported = names::exported(&page);
        let dir = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/dashboards");
        for file in ["nube.json", "alerts.yml"] {
            let text = std::fs::read_to_string(dir.join(file)).expect("readable");
            let ours = names::used(&text);
            let ours = ours.iter().filter(|name| name.starts_with("nube_agent_"));
            // The dashboard's description mentions the bare prefix.
            let absent: Vec<_> = ours
                .filter(|name| *name != "nube_agent_" && !exported.contains(*name))
                .collect();
            assert!(absent.is_empty(), "{file}: {absent:?}");
        }
    }

    #[test]
    fn the_cache_is_its_files() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("a"), [0; 10]).expect("written");
        std::fs::write(dir.path().join("b.part"), [0; 5]).expect("written");
        assert_eq!(bytes_in(dir.path()), 15);
        assert_eq!(bytes_in(&dir.path().join("absent")), 0);
    }
}
