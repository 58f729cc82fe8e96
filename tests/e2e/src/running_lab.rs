//! A lab of three `micro` VMs with one TCP connection between two of them, for snapshots with memory.

use anyhow::{Result, ensure};
use nube_harness::{Cloud, Cloudctl};

use crate::ctl;
use crate::lab::Server;

/// The client sends each line that is written to `/tmp/in`, and the server returns it to `/tmp/out`.
/// The server accepts only one connection, so an answer proves that this one has continued.
const FILE: &str = r#"
image = "micro"

[servers.client]
interfaces = ["lan"]
start = "ip address add 10.5.0.1/24 dev eth1"

[servers.echo]
interfaces = ["lan"]
start = "ip address add 10.5.0.2/24 dev eth1; setsid nc -l -p 7 -e cat </dev/null >/dev/null 2>&1 &"

[servers.third]
interfaces = ["lan"]
start = "ip address add 10.5.0.3/24 dev eth1"
"#;
const CONNECT: &str = "mkfifo /tmp/in; setsid nc 10.5.0.2 7 <>/tmp/in >/tmp/out 2>&1 &";

/// Brings up the lab `live` in the default project. Its connection has then carried the line `saved`.
pub fn start(cloud: &Cloud) -> Result<()> {
    let file = cloud.scratch().join("live.toml");
    std::fs::write(&file, FILE)?;
    ctl(cloud, &format!("lab up {}", file.display()))?;
    let server = |name| Server {
        cloud,
        project: "default",
        name,
    };
    server("live-third").await_answer("10.5.0.2")?;
    server("live-echo").await_output("netstat -ltn", ":7 ")?;
    let client = server("live-client");
    client.await_answer("10.5.0.2")?;
    client.run(CONNECT)?;
    exchange(client, "saved").map(drop)
}

/// Sends a line over the connection, and returns all lines that have come back.
pub fn exchange(client: Server<'_>, line: &str) -> Result<String> {
    client.await_output("echo ready", "ready")?;
    client.run(&format!("echo {line} >/tmp/in"))?;
    client
        .cloud
        .until(&format!("`{line}` returns to {}", client.project), || {
            let lines = client.run("cat /tmp/out")?;
            ensure!(lines.ends_with(line), "{lines}");
            Ok(lines)
        })
}
