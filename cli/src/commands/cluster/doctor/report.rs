//! `doctor --report`: gathers what a bug report needs into one text that the operator can read first.
//!
//! A part that cannot be gathered shows its error, so the report also works while the cluster is down.
//! It reads no configuration file, key or guest's file, and all of it passes through [`redact`].

mod redact;

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::Path;
use std::process::Command;

use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_os::process::capture_text;
use nube_present::health::Check;
use nube_present::text::time;
use nube_proto::v1::{ListOperationsRequest, ListProblemsRequest};
use nube_report::survey;

use crate::commands::App;
use crate::commands::cluster::node;
use crate::commands::cluster::system::Service;
use crate::commands::cluster::up::layout::{LocalCluster, binary};
use crate::config::cloud_dir;
use crate::output::now_ms;

/// Each process's log is cut to this many of its last lines.
const LOG_LINES_MAX: usize = 2_000;
const LOG_BYTES_MAX: u64 = 1 << 20;
const HOST_COMMANDS: [&[&str]; 9] = [
    &["uname", "-srvm"],
    &["cat", "/etc/os-release"],
    &["qemu-system-x86_64", "--version"],
    &["crun", "--version"],
    &["nft", "--version"],
    &["lscpu"],
    &["free", "-m"],
    &[
        "lsblk",
        "--output=NAME,SIZE,TYPE,ROTA,MODEL,FSTYPE,MOUNTPOINT",
    ],
    &["df", "--local", "--human-readable", "--print-type"],
];

#[derive(Default)]
struct Report(String);

impl Report {
    fn add(&mut self, title: &str, text: Result<String>) {
        let text = text.unwrap_or_else(|error| format!("not gathered; {}", error.render()));
        self.0 += &format!("==== {title}\n{}\n\n", text.trim_end());
    }

    async fn add_call(&mut self, title: &str, call: impl Future<Output = Result<String>>) {
        let answer = tokio::time::timeout(survey::SILENT, call).await;
        let silence = || Err(Error::failed("the cluster does not answer"));
        self.add(title, answer.unwrap_or_else(|_late| silence()));
    }
}

pub async fn write(app: &App, checks: &[Check], path: &Path) -> Result<()> {
    let mut report = Report::default();
    report.add("time", Ok(time(now_ms())));
    report.add("cloudctl", Ok(env!("CARGO_PKG_VERSION").to_owned()));
    report.add(
        "checks",
        Ok(format!("{:#}", nube_present::health::json(checks))),
    );
    match crate::client::open(&app.global) {
        Ok(client) => add_cluster(&mut report, &client).await,
        Err(error) => report.add("cluster", Err(error)),
    }
    for program in ["cloud-controller", "cloud-agent"] {
        let version =
            binary(program).and_then(|path| output_of(Command::new(path).arg("--version")));
        report.add(program, version);
    }
    for words in HOST_COMMANDS {
        report.add(
            &words.join(" "),
            output_of(Command::new(words[0]).args(&words[1..])),
        );
    }
    add_logs(&mut report, &cloud_dir(&app.global)?);
    crate::files::replace_private(path, redact::redact(&report.0).as_bytes())
}

async fn add_cluster(report: &mut Report, client: &Client) {
    let problems = async { json(&client.call("list problems", ListProblemsRequest {}).await?) };
    report.add_call("problems", problems).await;
    let hosts = async { json(&node::list_all(client).await?) };
    report.add_call("hosts", hosts).await;
    let request = ListOperationsRequest {
        all_projects: true,
        ..ListOperationsRequest::default()
    };
    let operations = async { json(&client.all("list operations", request).await?) };
    report.add_call("operations", operations).await;
}

fn add_logs(report: &mut Report, dir: &Path) {
    match LocalCluster::read(dir) {
        Ok(Some(cluster)) => {
            for name in cluster.process_names(dir) {
                let path = dir.join(&name).join("log");
                let log = last_lines(&path).context(format!("`{}`", path.display()));
                report.add(&format!("log of {name}"), log);
            }
        }
        Ok(None) => {
            for unit in [Service::Controller, Service::Agent].map(Service::unit) {
                let mut journal = Command::new("journalctl");
                journal
                    .args(["--output=short-iso", "--unit", &unit])
                    .arg(format!("--lines={LOG_LINES_MAX}"));
                report.add(&format!("log of {unit}"), output_of(&mut journal));
            }
        }
        Err(error) => report.add("logs", Err(error)),
    }
}

fn last_lines(path: &Path) -> std::io::Result<String> {
    let mut file = File::open(path)?;
    let start = file.metadata()?.len().saturating_sub(LOG_BYTES_MAX);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    // The rest of a line that was cut could be the rest of a secret, which `redact` would miss.
    let lines = Vec::from_iter(text.lines().skip(usize::from(start > 0)));
    Ok(lines[lines.len().saturating_sub(LOG_LINES_MAX)..].join("\n"))
}

fn json(message: &impl prost::Name) -> Result<String> {
    nube_present::json::json(message).context("writing JSON")
}

fn output_of(command: &mut Command) -> Result<String> {
    capture_text(command).map_err(|error| Error::failed(format!("{error:#}")))
}
