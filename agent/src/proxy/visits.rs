//! Ends the visits to names that require a login. The proxy verifies a visitor's cookie by itself, so
//! this module asks the controllers which visitors have lost their access since.
//!
//! | File | Contents |
//! |---|---|
//! | `visits` | each visit that the proxy has seen, on a line |
//! | `ended.map` | those that it refuses |
//! | `settings.map` | the key `console`, with the URL at which visitors log in |
//!
//! A visit is `NAME-…-END`, with the name's number in hexadecimal and its end in Unix seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nube_os::durable;
use nube_proto::agent::v1;

use super::admin::Admin;
use super::process::Process;
use super::revoke::{self, Remaining};
use crate::network::published::Sites;
use crate::session::blobs::Controllers;
use crate::session::link::client;

/// A revocation takes effect within about this time.
pub const CHECK_EVERY: Duration = Duration::from_secs(2);
/// This many visits stay far below the limit on a message.
const CHECKS_PER_CALL: usize = 5_000;
const KNOWN: &str = "visits";
const ENDED: &str = "ended.map";
const SETTINGS: &str = "settings.map";

pub struct Visits {
    directory: PathBuf,
    known: BTreeSet<String>,
    ended: BTreeSet<String>,
    console_url: String,
}

fn name_id(visit: &str) -> Option<u64> {
    u64::from_str_radix(visit.split('-').next()?, 16).ok()
}

fn end_seconds(visit: &str) -> Option<u64> {
    visit.rsplit('-').next()?.parse().ok()
}

/// Returns the first word of each line.
fn read_keys(path: &Path) -> io::Result<BTreeSet<String>> {
    let text = match std::fs::read_to_string(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
        text => text?,
    };
    let keys = text.lines().filter_map(|line| line.split(' ').next());
    Ok(keys.map(str::to_owned).collect())
}

/// Returns the console's URL if it is safe in a map and in a command, and otherwise a blank page.
fn map_value(console_url: &str) -> &str {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/[]".contains(&byte);
    match !console_url.is_empty() && console_url.bytes().all(is_plain) {
        true => console_url,
        false => "about:blank",
    }
}

/// Returns the visits of the last seconds, each with whether it has open requests.
async fn recent(admin: &Admin) -> io::Result<BTreeMap<String, bool>> {
    let table = admin.ask("show table visits").await?;
    let visits = table.lines().filter_map(|line| {
        let is_open = revoke::value(line, "conn_cur=")? != "0";
        Some((revoke::value(line, "key=")?.to_owned(), is_open))
    });
    Ok(visits.collect())
}

/// Returns those of the visits that have lost their access. It fails if controllers are connected
/// but none can tell. Without a connection, the visits go on, and the session reports the cause.
async fn ask_controllers(controllers: &Controllers, visits: &[String]) -> io::Result<Vec<String>> {
    let mut last_cause = None;
    for (_, channel) in controllers.connected_now() {
        let visits = visits.to_vec();
        let mut client = client(channel);
        let call = client.check_visits(v1::Visits { visits });
        match tokio::time::timeout(CHECK_EVERY, call).await {
            Ok(Ok(ended)) => return Ok(ended.into_inner().visits),
            Ok(Err(status)) => last_cause = Some(status.message().escape_debug().to_string()),
            Err(_late) => last_cause = Some("no answer in time".to_owned()),
        }
    }
    match last_cause {
        Some(cause) => Err(io::Error::other(format!(
            "no controller has checked the visits: {cause}"
        ))),
        None => Ok(Vec::new()),
    }
}

impl Visits {
    /// Reads the visits of earlier processes, and writes the maps for a new one.
    pub fn load(directory: &Path, console_url: &str) -> io::Result<Self> {
        let visits = Self {
            directory: directory.to_owned(),
            known: read_keys(&directory.join(KNOWN))?,
            ended: read_keys(&directory.join(ENDED))?,
            console_url: console_url.to_owned(),
        };
        let settings = format!("console {}\n", map_value(console_url));
        std::fs::write(directory.join(SETTINGS), settings)?;
        let mut ended = std::fs::File::options();
        ended
            .create(true)
            .append(true)
            .open(directory.join(ENDED))?;
        Ok(visits)
    }

    pub async fn set_console(&mut self, admin: &Admin, url: &str) -> io::Result<()> {
        if self.console_url != url {
            let command = format!("set map {SETTINGS} console {}", map_value(url));
            admin.run_silent(&[command]).await?;
            url.clone_into(&mut self.console_url);
        }
        Ok(())
    }

    /// Learns of new visits, and ends those that have expired or lost their access.
    pub async fn check(
        &mut self,
        admin: &Admin,
        process: &Process,
        sites: &Sites,
        controllers: &Controllers,
    ) -> io::Result<()> {
        let known_count = self.known.len();
        self.known.extend(recent(admin).await?.into_keys());
        let has_new = self.known.len() > known_count;

        let now = crate::sleep::now_ms() / 1000;
        let is_over = |visit: &&String| end_seconds(visit).is_none_or(|end| end <= now);
        let expired = Vec::from_iter(self.known.iter().filter(is_over).cloned());
        let active = Vec::from_iter(self.known.difference(&self.ended).cloned());
        let mut revoked = Vec::new();
        // A failed call must not keep the other visits from ending, so its error comes last.
        let mut checked = Ok(());
        for visits in active.chunks(CHECKS_PER_CALL) {
            match ask_controllers(controllers, visits).await {
                Ok(ended) => revoked.extend(ended),
                Err(error) => checked = Err(error),
            }
        }
        revoked.retain(|visit| self.known.contains(visit));
        if !has_new && expired.is_empty() && revoked.is_empty() {
            return checked;
        }
        // A full disk must not hold back a revocation, so the files come last.
        self.end(admin, process, sites, &[revoked, expired.clone()].concat())
            .await?;
        // A removal is never repeated, because HAProxy refuses one that it has done already. An
        // entry that stays in its map does no harm.
        for visit in &expired {
            self.known.remove(visit);
            self.ended.remove(visit);
        }
        let removals = expired
            .iter()
            .map(|visit| format!("del map {ENDED} {visit}"));
        let removed = admin.run_silent(&Vec::from_iter(removals)).await;
        self.store().and(removed).and(checked)
    }

    /// Refuses these visits, and cuts their open requests. HAProxy does not show which visit a
    /// stream belongs to, so the other visitors of the same name must connect again.
    pub async fn end(
        &mut self,
        admin: &Admin,
        process: &Process,
        sites: &Sites,
        visits: &[String],
    ) -> io::Result<()> {
        let ending =
            BTreeSet::from_iter(visits.iter().filter(|visit| !self.ended.contains(*visit)));
        let refusals = ending
            .iter()
            .map(|visit| format!("add map {ENDED} {visit} 1"));
        admin.run_silent(&Vec::from_iter(refusals)).await?;
        let targets = |visits: &[&String]| {
            let names = BTreeSet::from_iter(visits.iter().filter_map(|visit| name_id(visit)));
            let is_visited = |id: u64| names.contains(&id);
            let visited = sites
                .values()
                .filter(|site| site.options.login.is_some_and(is_visited));
            let backends = visited.flat_map(|site| &site.backends);
            Remaining::from_iter(backends.map(|backend| (backend.alias, Vec::new())))
        };
        let mut ending = Vec::from_iter(ending);
        let all_targets = targets(&ending);
        if !all_targets.is_empty() {
            process.cut_retired(|target| all_targets.contains_key(target))?;
            let recent = recent(admin).await?;
            ending.retain(|visit| recent.get(*visit) == Some(&true));
            revoke::cut_streams(admin, &targets(&ending)).await?;
        }
        self.ended.extend(visits.iter().cloned());
        Ok(())
    }

    fn store(&self) -> io::Result<()> {
        for (file, visits) in [(ENDED, &self.ended), (KNOWN, &self.known)] {
            let text = String::from_iter(visits.iter().map(|visit| format!("{visit} 1\n")));
            durable::replace(&self.directory.join(file), text.as_bytes(), durable::SECRET)?;
        }
        Ok(())
    }
}
