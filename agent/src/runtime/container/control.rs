//! The subset of QMP that a container shim implements.

use serde_json::{Value, json};

/// Longer than any command.
pub const LINE_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Ask the container to shut down.
    PowerButton,
    /// Kill the container.
    Quit,
}

/// Returns the reply to one line, and the action that it requires.
pub fn answer(line: &[u8]) -> (String, Option<Order>) {
    let request: Value = serde_json::from_slice(line).unwrap_or_default();
    let (value, order) = match request["execute"].as_str() {
        Some("qmp_capabilities") => (json!({}), None),
        Some("query-status") => (json!({ "status": "running", "running": true }), None),
        Some("system_powerdown") => (json!({}), Some(Order::PowerButton)),
        Some("quit") => (json!({}), Some(Order::Quit)),
        _ => {
            let error =
                json!({ "class": "CommandNotFound", "desc": "containers know no such command" });
            let answer = json!({ "error": error, "id": request["id"] });
            return (format!("{answer}\n"), None);
        }
    };
    let answer = json!({ "return": value, "id": request["id"] });
    (format!("{answer}\n"), order)
}

/// The event for a container that has shut itself down.
pub fn switched_off() -> String {
    shutdown("guest-shutdown")
}

/// The event for a container that the agent should start again.
pub fn ended_for_reboot() -> String {
    shutdown(crate::sandbox::watch::REBOOT_REASON)
}

fn shutdown(reason: &str) -> String {
    let data = json!({ "guest": true, "reason": reason });
    format!("{}\n", json!({ "event": "SHUTDOWN", "data": data }))
}

/// The event for a container that restarts.
pub fn restarted() -> String {
    format!(
        "{}\n",
        json!({ "event": "RESET", "data": { "guest": true } })
    )
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_reply_has_the_id_of_its_command() {
        let (text, order) = answer(br#"{"execute":"system_powerdown","id":7}"#);
        assert_eq!(text, "{\"id\":7,\"return\":{}}\n");
        assert_eq!(order, Some(Order::PowerButton));
        for line in [&b"no json"[..], br#"{"execute":"device_add","id":8}"#] {
            let (text, order) = answer(line);
            assert!(text.contains("error") && order.is_none(), "{text}");
        }
    }
}
