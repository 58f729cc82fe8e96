//! The expected usage: seconds for which instances ran and bytes that they sent, by project, month
//! and resource. The simulation fills it from its own actions, without reading the ledger.

use std::collections::BTreeMap;

use anyhow::Result;
use bytes::Bytes;
use nube_billing::{INTERNET_OUT, UtcMonth};
use nube_state::{State, codec};
use nube_types::{ProjectId, TimestampMs};
use serde_json::Value;

use crate::cluster::{number, text};

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Model(BTreeMap<[String; 3], u64>);

fn is_compute(resource: &str) -> bool {
    resource.starts_with("n1.")
}

impl Model {
    fn add(&mut self, project: impl ToString, month: impl ToString, resource: &str, amount: u64) {
        if amount > 0 {
            let key = [project.to_string(), month.to_string(), resource.to_owned()];
            *self.0.entry(key).or_default() += amount;
        }
    }

    pub fn ran(&mut self, project: ProjectId, size: &str, start_ms: u64, end_ms: u64) {
        let [first, last] = [start_ms, end_ms].map(|ms| UtcMonth::containing(TimestampMs(ms)));
        for month in first.through(last) {
            let start = start_ms.max(month.start().0);
            let end = end_ms.min(month.end().0);
            self.add(project, month, size, end / 1000 - start / 1000);
        }
    }

    pub fn sent(&mut self, project: ProjectId, month: UtcMonth, bytes: u64) {
        self.add(project, month, INTERNET_OUT, bytes);
    }

    /// The same sums from the rows in memory and in the archive files.
    pub fn of_ledger(state: &State, files: &[Bytes]) -> Result<Self> {
        let mut runs: Vec<_> = state.usage.iter().cloned().collect();
        let mut traffic: Vec<_> = state.traffic_usage.iter().cloned().collect();
        for file in files {
            for rows in codec::decode_archive(file)?.usage.into_values() {
                runs.extend(rows.intervals);
                traffic.extend(rows.traffic);
            }
        }
        let mut model = Self::default();
        for run in runs.iter().filter(|run| is_compute(&run.resource)) {
            let end = run.end.unwrap_or(state.time);
            model.ran(run.project, &run.resource, run.start.0, end.0);
        }
        for row in traffic {
            model.sent(row.project, row.month(), row.bytes_out);
        }
        Ok(model)
    }

    /// The same sums from bill lines.
    pub fn of_lines(lines: &[Value]) -> Result<Self> {
        let mut model = Self::default();
        for line in lines {
            let resource = text(&line["resource"]);
            let field = match resource {
                INTERNET_OUT => "bytes_out",
                _ if is_compute(resource) => "seconds",
                _ => continue,
            };
            let project = text(&line["project_id"]);
            let month = month_of(line);
            model.add(project, month, resource, number(&line[field])?.try_into()?);
        }
        Ok(model)
    }
}

/// The month of a bill line.
pub fn month_of(line: &Value) -> &str {
    let parts = text(&line["day"]).rsplit_once('-');
    parts.map_or("", |(month, _)| month)
}
