//! `doctor`: checks this host and the cluster, and suggests fixes.
//!
//! `nube_report::survey` and `machine` collect facts about the controllers and this host. Pure
//! functions in `nube_present::health` and `host` turn them into checks.

pub mod args;
mod credentials;
mod host;
mod image;
mod launch;
mod machine;
mod prove;
mod report;

/// Renders the table of checks, followed by the suggested fixes, worst first.
pub fn view(style: Style, checks: &[Check]) -> String {
    let mut table = Table::new(style, &["", "AREA", "CHECK", "FOUND"]);
    for check in checks {
        let tone = match check.verdict {
            Verdict::Ok => Tone::Good,
            Verdict::Warn => Tone::Busy,
            Verdict::Fail => Tone::Bad,
        };
        table.row([
            Value::new(check.verdict.word(), tone),
            check.area_word().into(),
            check.name.as_str().into(),
            check.found.as_str().into(),
        ]);
    }
    let mut text = table.render();
    let mut todo: Vec<&Check> = checks
        .iter()
        .filter(|check| !check.todo.is_empty())
        .collect();
    todo.sort_by_key(|check| std::cmp::Reverse(check.verdict));
    if !todo.is_empty() {
        text.push_str("\nwhat to do\n");
    }
    for check in todo {
        let word = check.verdict.word();
        let name = escape(&check.name);
        text.push_str(&format!("  {word:4}  {name}: {}\n", escape(&check.todo)));
        if check.since_ms != 0 {
            text.push_str(&format!("        since {}\n", time(check.since_ms)));
        }
        if !check.affected.is_empty() {
            text.push_str(&format!("        affects {}\n", escape(&check.affected)));
        }
        for command in &check.commands {
            text.push_str(&format!("          {}\n", escape(command)));
        }
    }
    let count = |verdict| {
        checks
            .iter()
            .filter(|check| check.verdict == verdict)
            .count()
    };
    let warned = count(Verdict::Warn);
    let failed = count(Verdict::Fail);
    let checked = plural(checks.len(), "check");
    text.push_str(&format!(
        "\n{checked}: {failed} failed, {warned} to look at\n"
    ));
    text
}

#[cfg(test)]
mod test;

use nube_client::Client;
use nube_client::error::Result;
use nube_os::firewall::FORWARDING;
use nube_present::health::{Check, Verdict};
use nube_present::text::{escape, plural, time};
use nube_report::survey;

use self::args::Doctor;
use super::system::{self, Service};
use super::up::layout::LocalCluster;
use crate::commands::App;
use crate::config::{Locations, cloud_dir};
use crate::output::now_ms;
use crate::output::table::{Style, Table, Tone, Value};

/// Returns the exit code.
pub async fn run(app: &App, args: &Doctor) -> Result<u8> {
    let locations = Locations::from_options(&app.global)?;
    let mut checks = credentials::check(&locations, now_ms() / 1_000);
    let dir = cloud_dir(&app.global)?;
    let local = LocalCluster::read(&dir).ok().flatten();
    let is_host = Service::Agent.is_configured() && dir == std::path::Path::new(system::HOME);
    let checks_host = args.host || local.is_some() || is_host;
    // The nodes of `up` have their own network namespaces, which this process cannot see.
    let rechecks_node = checks_host && local.is_none();
    match crate::client::open(&app.global) {
        Ok(client) => {
            let image_checks = match (&args.image, &args.prove) {
                (Some(name), _) => image::check(app, &client, name).await,
                (None, Some(images)) => prove::check(app, &client, images, &args.probe).await?,
                (None, None) => Vec::new(),
            };
            checks.extend(check_cluster(&client, args, rechecks_node).await);
            checks.extend(image_checks);
        }
        // A joined host has no operator certificate and needs none.
        Err(_) if is_host && !args.launch && args.prove.is_none() && !locations.config.exists() => {
        }
        Err(error) => checks.push(no_client(&error.render())),
    }
    if checks_host {
        let facts = tokio::task::spawn_blocking(move || machine::inspect(&dir, local.as_ref()));
        match facts.await {
            Ok(facts) => checks.extend(host::check(&facts)),
            Err(error) => checks.push(Check::fail(
                "host",
                "look",
                error.to_string(),
                "report this",
            )),
        }
    }
    if let Some(path) = &args.report {
        report::write(app, &checks, path).await?;
        eprintln!(
            "wrote {}; it names hosts, projects and IP addresses, so read it before you send it",
            path.display()
        );
    }
    let worst = nube_present::health::worst(&checks);
    app.output
        .value(&nube_present::health::json(&checks), |style| {
            view(style, &checks)
        })?;
    Ok(u8::from(worst == Verdict::Fail))
}

fn no_client(text: &str) -> Check {
    let finding = text.trim_start_matches("error: ").lines().next();
    let todo = "`cloudctl init` or `up` creates a cluster here; --config or --dir selects another";
    Check::fail("client", "configuration", finding.unwrap_or_default(), todo)
}

/// Drops the local node's problems that are checked again here, since its report may be stale.
fn drop_own_problems(load: &mut nube_present::health::load::Load) {
    const TRIED_HERE: [&str; 3] = ["cgroups", "network", FORWARDING];
    let boot_id = system::boot_id();
    for node in load.nodes.iter_mut().filter(|node| node.boot_id == boot_id) {
        node.problems
            .retain(|problem| !TRIED_HERE.contains(&problem.check.as_str()));
    }
}

/// Checks the cluster through its API. With `rechecks_node`, this host is checked directly too.
async fn check_cluster(client: &Client, args: &Doctor, rechecks_node: bool) -> Vec<Check> {
    // A tenant may not inspect the cluster. Any error shows up in the checks below.
    let me = tokio::time::timeout(
        survey::SILENT,
        crate::commands::identity::whoami::get(client),
    )
    .await;
    if let Ok(Ok(me)) = me
        && me.cell_role() == nube_proto::v1::AccessRole::Unspecified
    {
        let finding = format!("accepts {} in project {}", me.actor, me.project_name);
        return vec![Check::ok("cell", "API", finding)];
    }
    let answers = survey::controllers(client).await;
    let mut checks = nube_present::health::cluster::check(&answers);
    if !nube_present::health::cluster::can_read(&answers) {
        checks.push(nube_present::health::load::unchecked());
        return checks;
    }
    // Launch first, because a successful start clears the problems that a node reports.
    let launched = match args.launch && args.image.is_none() {
        true => launch::check(client, &args.probe).await,
        false => Vec::new(),
    };
    let adjust = |load: &mut nube_present::health::load::Load| {
        if rechecks_node && rustix::process::geteuid().is_root() {
            drop_own_problems(load);
        }
    };
    checks.extend(survey::check_usage(client, adjust).await);
    checks.extend(launched);
    checks
}
