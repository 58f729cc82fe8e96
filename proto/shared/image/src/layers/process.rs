//! Converts an image's process configuration into an `Application`.

use nube_proto::application;
use nube_proto::v1::Application;
use nube_types::limits::IMAGE_PORTS_MAX;

use super::description::Process;
use crate::error::{Error, Result};

pub fn application(process: Process) -> Result<Application> {
    let mut command = process.entrypoint.unwrap_or_default();
    let entrypoint_len = command.len() as u32;
    command.extend(process.cmd.unwrap_or_default());
    if command.is_empty() {
        return Err(Error::failed("the image does not say what runs in it")
            .hint("save an image with an entrypoint or a command"));
    }
    let stop_signal = process.stop_signal;
    if !stop_signal.is_empty() && application::signal(&stop_signal).is_none() {
        let text = format!("the image's stop signal, `{stop_signal}`, is not a signal");
        return Err(Error::failed(text).hint("build it with a STOPSIGNAL such as SIGTERM"));
    }
    let ports = process.exposed_ports.unwrap_or_default();
    let mut ports: Vec<_> = ports.keys().filter_map(|text| port(text)).collect();
    ports.sort_unstable();
    ports.truncate(IMAGE_PORTS_MAX);
    let exposed_ports = ports.iter();
    let exposed_ports = exposed_ports.map(|(port, protocol)| format!("{port}/{protocol}"));
    Ok(Application {
        command,
        entrypoint_len,
        env: process.env.unwrap_or_default(),
        user: process.user,
        working_dir: process.working_dir,
        stop_signal,
        exposed_ports: exposed_ports.collect(),
    })
}

/// Parses `8080/tcp`; buildah omits the protocol. Exposed ports are informational, so malformed
/// ones and protocols that security groups lack are dropped.
fn port(text: &str) -> Option<(u16, &str)> {
    let (port, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let port = nube_types::port::parse(port).ok()?;
    matches!(protocol, "tcp" | "udp").then_some((port, protocol))
}

#[cfg(test)]
mod test {
    use super::*;

    fn of(text: &str) -> Result<Application> {
        application(serde_json::from_str(text).expect("JSON"))
    }

    #[test]
    fn ports_are_sorted() {
        let said = r#"{"Cmd":["a"],"ExposedPorts":{"8080":{},"53/udp":{},"443/tcp":{},
            "9/sctp":{},"0/tcp":{},"70000/tcp":{},"x":{}}}"#;
        let found = of(said).expect("an application");
        assert_eq!(found.exposed_ports, ["53/udp", "443/tcp", "8080/tcp"]);
        let none = of(r#"{"Cmd":["a"],"ExposedPorts":null}"#).expect("an application");
        assert!(none.exposed_ports.is_empty());
    }

    #[test]
    fn an_unknown_signal_is_refused_at_import() {
        assert!(of(r#"{"Cmd":["a"],"StopSignal":"SIGRTMIN+3"}"#).is_ok());
        let refused = of(r#"{"Cmd":["a"],"StopSignal":"SIGSTOPP"}"#).expect_err("unknown");
        assert!(refused.render().contains("`SIGSTOPP`"));
    }
}
