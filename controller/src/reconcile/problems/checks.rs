//! Gathers the leader's facts for the health checks that `cloudctl doctor` shares.

use nube_present::health::load::{self, Load};
use nube_present::health::{Check, Verdict, billing, cluster, upkeep};
use nube_proto::v1;
use nube_state::billing::account::project_name;
use nube_state::cluster::problem::{Finding, Severity};
use nube_state::cluster::{ca, clock};
use nube_state::network::proxy;
use nube_state::network::published_name::claim::NameClaim;
use nube_state::site::{site, webhook};
use nube_state::storage::damage;
use nube_state::{DesiredState, Instance, InstanceState, State};
use nube_tls::lifetime::Life;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::{Findings, data};
use crate::context::Context;
use crate::loops;
use crate::placement::deleted_files;
use crate::placement::lessons::{self, Reservations};
use crate::wire::convert;

/// Runs all checks, and returns the problems of the cluster and of each project.
pub fn run(context: &Context, state: &State, heartbeat_error: Option<&str>) -> Findings {
    let load = load(context, state);
    let excused = load
        .nodes
        .iter()
        .filter(|node| load::is_excused(node, load.now_ms));
    let mut checks = cluster::problems(&view(context, state), &Vec::from_iter(excused));
    checks.extend(load::problems(&load));
    checks.extend(money_and_site(state));
    checks.extend(stored_data(state));
    checks.extend(data::host_checks(state));
    checks.extend(certificates(context, state));
    checks.extend(ca_rotation(state));
    checks.extend(cut_off_hosts(state));
    checks.extend(upkeep::heartbeat(
        site::is_heartbeat_paused(state),
        heartbeat_error,
    ));
    checks.extend(proxy_checks(state));
    checks.extend(lesson_check(state));
    checks.extend(
        loops::failing().iter().map(|(name, failures)| {
            upkeep::failing_loop(name, failures.count, &failures.last_cause)
        }),
    );
    let mut findings = Findings::from([(None, checks.into_iter().filter_map(finding).collect())]);
    for instance in state.instances.iter() {
        if let Some(outage) = outage(state, instance) {
            findings
                .entry(Some(instance.project))
                .or_default()
                .push(outage);
        }
    }
    let deleted =
        data::deleted_file_findings(state, |node| context.agents.health(node).on_deleted_files);
    let missing = data::project_findings(state).chain(data::parent_findings(state));
    for (project, finding) in missing.chain(deleted) {
        findings.entry(Some(project)).or_default().push(finding);
    }
    for claim in failing_names(state) {
        findings
            .entry(Some(claim.project))
            .or_default()
            .push(Finding {
                name: format!("name {}", claim.name),
                severity: if claim.is_suspended {
                    Severity::Failure
                } else {
                    Severity::Warning
                },
                cause: claim.problem.clone(),
                affected: String::new(),
                next_step: "correct its DNS records, and run `cloudctl publish` for it again"
                    .to_owned(),
                commands: Vec::new(),
            });
    }
    findings
}

fn finding(check: Check) -> Option<Finding> {
    let severity = match check.verdict {
        Verdict::Ok => return None,
        Verdict::Warn => Severity::Warning,
        Verdict::Fail => Severity::Failure,
    };
    Some(Finding {
        name: check.name,
        severity,
        cause: check.found,
        affected: check.affected,
        next_step: check.todo,
        commands: check.commands,
    })
}

fn view(context: &Context, state: &State) -> v1::Cluster {
    v1::Cluster {
        members: context.members(state),
        leader_id: context.config.id,
        time_ms: state.time.0,
        clock_ms: crate::time::wall().0,
        unconfirmed_since_ms: clock::unconfirmed_since(state).map_or(0, |since| since.0),
        ..v1::Cluster::default()
    }
}

fn is_on_silent_host(state: &State, instance: &Instance) -> bool {
    let host = state.nodes.get(&instance.node);
    host.is_some_and(|host| !host.reachable || host.trust.gone)
}

/// Returns the hosts and instances for the checks. It converts only the instances that a check could
/// object to, because a cluster may have very many.
fn load(context: &Context, state: &State) -> Load {
    let with_problems = |host: &nube_state::Node| {
        let health = context.agents.health(host.facts.id);
        let reported = deleted_files::with_names(
            state,
            host.facts.id,
            &health.on_deleted_files,
            health.problems,
        );
        v1::Node {
            problems: [reported, convert::room::problems(host)].concat(),
            ..convert::node(state, host)
        }
    };
    let is_suspect = |instance: &&Instance| match instance.state {
        InstanceState::Running => {
            instance.is_paused() || instance.wait().is_some() || is_on_silent_host(state, instance)
        }
        InstanceState::Stopped | InstanceState::Deleted => false,
        _ => true,
    };
    let suspects = || state.instances.iter().filter(is_suspect);
    let with_name = |instance: &Instance| {
        (
            instance.project.to_string(),
            project_name(state, instance.project),
        )
    };
    Load {
        now_ms: state.time.0,
        nodes: state.hosts().map(with_problems).collect(),
        projects: suspects().map(with_name).collect(),
        instances: suspects()
            .map(|instance| convert::instance(state, instance, true))
            .collect(),
    }
}

/// Describes a server that should run and does not. The text is for its project, so it names no host.
fn outage(state: &State, instance: &Instance) -> Option<Finding> {
    // A scaling group replaces its members itself.
    let should_run = instance.desired == DesiredState::Running || instance.ran_until_loss;
    if !should_run || instance.desired == DesiredState::Deleted || instance.scaling_group.is_some()
    {
        return None;
    }
    let name = &instance.name;
    let (cause, next_step) = if instance.state == InstanceState::Failed || instance.is_paused() {
        let shown = convert::instance(state, instance, false);
        (shown.reason, format!("see `cloudctl why {name}`"))
    } else if is_on_silent_host(state, instance) {
        let next_step = "the operator has been told, and you get a message when it runs again";
        let host = state.nodes.get(&instance.node);
        let cause = match host.and_then(nube_state::Node::data_fault) {
            Some(_) => {
                "its host has started without its disks, and changes nothing until they are back"
            }
            None => "its host does not answer",
        };
        (cause.to_owned(), next_step.to_owned())
    } else {
        return still_down(state, instance);
    };
    Some(Finding {
        name: outage_name(instance),
        severity: Severity::Failure,
        cause,
        affected: String::new(),
        next_step,
        commands: Vec::new(),
    })
}

fn outage_name(instance: &Instance) -> String {
    format!("server {}", instance.name)
}

/// Returns the server's open outage while it is not running yet. An outage does not end merely
/// because the server has begun to start.
fn still_down(state: &State, instance: &Instance) -> Option<Finding> {
    if instance.state == InstanceState::Running {
        return None;
    }
    let recorded = state
        .problems
        .get(&(Some(instance.project), outage_name(instance)))?;
    recorded.is_open().then(|| recorded.finding.clone())
}

fn money_and_site(state: &State) -> Vec<Check> {
    let mut checks = billing::site(&convert::site::site(state));
    if let Some(cluster) = state.cluster {
        let details = convert::invoice::details(state, cluster.default_project, true);
        checks.push(billing::invoices(&details));
    }
    let failing = webhook::of_owner(state, None).filter_map(|hook| {
        webhook::pending(state, hook.spec.key).next()?;
        Some((hook.spec.name.to_string(), hook.last_error.clone()?))
    });
    checks.extend(upkeep::webhooks(&Vec::from_iter(failing)));
    checks
}

fn stored_data(state: &State) -> Vec<Check> {
    let in_project =
        |project, name: &dyn std::fmt::Display| format!("{}/{name}", project_name(state, project));
    let schedules = state.backup_schedules.iter();
    let failing = schedules
        .filter(|schedule| !schedule.problem.is_empty())
        .map(|schedule| {
            let disk = convert::storage::schedule(state, schedule).source_name;
            (
                in_project(schedule.project, &disk),
                schedule.problem.clone(),
            )
        });
    let mut damaged = Vec::new();
    if !state.damaged_files.is_empty() {
        let images = state
            .images
            .iter()
            .filter(|image| damage::has_marked(state, image.blobs()));
        damaged.extend(
            images.map(|image| format!("image {}", in_project(image.spec.project, image.name()))),
        );
        let backups = state.backups.iter().filter(|backup| backup.is_damaged);
        damaged.extend(
            backups.map(|backup| format!("backup {}", in_project(backup.project, &backup.name))),
        );
    }
    let checks = [
        upkeep::disk_backups(&Vec::from_iter(failing)),
        upkeep::damaged_files(state.damaged_files.len(), &damaged),
        upkeep::cluster_backups(&convert::cluster::backup_schedule(state)),
    ];
    checks.into_iter().flatten().collect()
}

fn cut_off_hosts(state: &State) -> Option<Check> {
    let rotation = ca::last(state)?;
    // A host that has never joined has no certificate to lose.
    let joined = state.hosts().filter(|host| host.facts.agent_epoch > 0);
    let cut_off = joined.filter(|host| !host.reachable && rotation.has_cut_off(host));
    upkeep::cut_off_hosts(&Vec::from_iter(
        cut_off.map(|host| host.facts.name.as_str()),
    ))
}

/// Reports a rotation of the CA that waits for the operator.
fn ca_rotation(state: &State) -> Option<Check> {
    /// Controllers that run change their certificates within seconds.
    const CONTROLLERS_MS: u64 = 60_000;
    let rotation = ca::unfinished(state)?;
    let is_late = match rotation.stage {
        ca::Stage::Controllers => state.time.since_ms(rotation.begun_at) > CONTROLLERS_MS,
        _ => state.time >= rotation.deadline(),
    };
    (rotation.is_after_leak || is_late).then(|| upkeep::ca_rotation(rotation.is_after_leak))
}

/// Checks the certificates that nothing renews. The site's certificate is left out, because another
/// check reports its failed orders.
fn certificates(context: &Context, state: &State) -> Vec<Check> {
    let config = &context.config;
    let ca_advice = "run `cloudctl cluster rotate-ca`";
    let api_advice = "replace the files of `api_certificate` on every controller";
    let own_chain = config.api_certificate.as_ref().map(|files| &files.chain);
    let certificates = [
        (upkeep::CA_CERTIFICATE, Some(&config.ca), ca_advice),
        (upkeep::API_CERTIFICATE, own_chain, api_advice),
    ];
    let checks = certificates.into_iter().filter_map(|(name, file, advice)| {
        // A file that is being replaced is read again in the next round.
        let certificate = CertificateDer::from_pem_file(file?).ok()?;
        let expires_s = Life::from_certificate(&certificate).ok()?.expires_s;
        upkeep::certificate(name, expires_s.saturating_mul(1000), state.time.0, advice)
    });
    checks.collect()
}

/// Returns the published names that have failed more than once. A single failure is usual while new
/// DNS records spread.
fn failing_names(state: &State) -> impl Iterator<Item = &NameClaim> {
    let claims = state.name_claims.iter();
    claims.filter(|claim| {
        claim.published.is_some() && claim.failures > 1 && !claim.problem.is_empty()
    })
}

fn proxy_checks(state: &State) -> Vec<Check> {
    let Some((settings, domain)) =
        proxy::settings(state).zip(convert::published_name::shared_domain(state))
    else {
        return Vec::new();
    };
    let has_edge = state
        .nodes
        .get(&settings.edge)
        .is_some_and(|edge| edge.reachable && !edge.trust.gone);
    // A custom domain's records are its tenant's concern.
    let failing = failing_names(state).filter(|claim| !claim.is_custom);
    let failing = Vec::from_iter(failing.map(|claim| (claim.name.clone(), claim.problem.clone())));
    let advice = "get a new one, and pass it to `cloudctl uplink set-domain --certificate`";
    let wildcard = settings.wildcard.as_ref().and_then(|certificate| {
        upkeep::certificate(
            upkeep::WILDCARD_CERTIFICATE,
            certificate.expires_at.0,
            state.time.0,
            advice,
        )
    });
    upkeep::published_names(&domain, has_edge, &failing)
        .into_iter()
        .chain(wildcard)
        .collect()
}

/// Warns of a lesson that has lost its room, as when a host was removed.
fn lesson_check(state: &State) -> Option<Check> {
    let shortfall = lessons::exist(state).then(|| Reservations::of(state).shortfall())??;
    let names = shortfall
        .classes
        .iter()
        .map(|(parent, name)| format!("{}/{name}", project_name(state, *parent)));
    Some(load::lessons_without_room(
        shortfall.servers,
        &Vec::from_iter(names),
    ))
}
