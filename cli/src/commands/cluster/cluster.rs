//! The `cluster` commands. `restore` is in `up/restore.rs`.

pub mod args;
mod backup;
pub mod backup_schedule;
pub mod certificate;
pub mod differences;
pub mod rotation;

use nube_client::Client;
use nube_client::error::Result;
use nube_present::health::cluster::Standing;
use nube_present::resource::cluster::controller::{Controller, cluster_details};
use nube_present::text::time;
use nube_proto::v1::cluster_service_client::ClusterServiceClient;
use nube_proto::v1::{
    Cluster, ConfirmClockRequest, GetClusterRequest, JoinRole, Member, TransferLeadershipRequest,
};

use self::args::Cluster as Verb;
use super::member;
use crate::args::Confirm;
use crate::commands::App;
use crate::output::table::{Style, lines, list};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    match verb {
        Verb::Status { stale } => {
            let client = app.client()?;
            let cluster = match stale {
                true => get(&client, true).await?,
                false => get_from_all(&client).await?,
            };
            app.output.message(&cluster, |style| view(style, &cluster))
        }
        Verb::RenewCertificate => certificate::renew(app).await,
        Verb::RevokeCertificates { confirm } => certificate::revoke(app, confirm).await,
        Verb::ConfirmClock { confirm } => confirm_clock(app, confirm).await,
        Verb::Ca { pem } => rotation::show_ca(app, pem).await,
        Verb::RotateCa(args) => rotation::rotate_ca(app, args).await,
        Verb::RotateSecret(args) => rotation::rotate_secret(app, args).await,
        Verb::Differences => differences::show(app).await,
        Verb::Adopt {
            held,
            name,
            file_system,
            as_volume,
        } => {
            let request = nube_proto::v1::AdoptDiskRequest {
                node: held.node,
                disk: held.id,
                name: name.unwrap_or_default(),
                file_system,
                as_volume,
                ..Default::default()
            };
            differences::adopt(app, request).await
        }
        Verb::Discard {
            held,
            force,
            confirm,
        } => differences::discard(app, held, force, confirm).await,
        Verb::Backup(args) => backup::run(app, &args).await,
        Verb::BackupSchedule(args) => backup_schedule::run(app, args).await,
        Verb::Roll(args) => super::roll::run(app, args).await,
        Verb::SetAddress {
            member,
            address,
            agent_address,
        } => member::set_address(app, member, address, agent_address).await,
        Verb::Restore(args) => super::up::restore(app, args).await,
        Verb::Members => {
            let cluster = get_from_all(&app.client()?).await?;
            app.output
                .message(&cluster, |style| members(style, &cluster))
        }
        Verb::Add { name } => {
            member::add(app, &app.client()?, JoinRole::Controller, &name, None).await
        }
        Verb::Remove { member } => member::remove(app, &app.client()?, member).await,
        Verb::Promote { member } => member::promote(app, &app.client()?, member).await,
        Verb::TransferLeader { member } => {
            let client = app.client()?;
            let request = TransferLeadershipRequest {
                member_id: member,
                ..Default::default()
            };
            let done = client.call("transfer leadership", request).await?;
            let render = |_| format!("controller {member} leads\n");
            app.output.message(&done, render)
        }
    }
}

/// A controller that does not respond within this time counts as unreachable.
const PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

async fn confirm_clock(app: &App, confirm: Confirm) -> Result<()> {
    let client = app.client()?;
    let cluster = get(&client, false).await?;
    let now = time(cluster.time_ms);
    if cluster.unconfirmed_since_ms != 0 {
        let loss = format!("the credit and the instances that end by {now}");
        crate::confirm::ask(confirm, &loss, "confirm")?;
    }
    let request = ConfirmClockRequest {
        request_id: client.request_id(),
    };
    let done = client.call("confirm clock", request).await?;
    app.output
        .message(&done, |_| format!("cluster time {now} is confirmed\n"))
}

pub async fn get(client: &Client, stale: bool) -> Result<Cluster> {
    client
        .call("cluster status", GetClusterRequest { stale })
        .await
}

/// Whether the cluster is about to raise its version, as a new one does after its first entry.
pub fn is_upgrading(cluster: &Cluster) -> bool {
    // A member that has not been asked yet shows 0, as a first release does.
    let reporting_members = cluster
        .members
        .iter()
        .filter(|member| !member.version.is_empty());
    match reporting_members
        .map(|member| member.cluster_version_max)
        .min()
    {
        Some(supported) => supported > cluster.cluster_version,
        // A controller of this build is still asking, but one of the first releases never does.
        None => cluster.members.is_empty() || cluster.version == nube_os::version::text(),
    }
}

/// Like [`get`], but probes every controller, because only the leader knows which are reachable.
pub async fn get_from_all(client: &Client) -> Result<Cluster> {
    let mut cluster = get(client, false).await?;
    let probes: Vec<_> = client
        .each()
        .map(|(address, channel)| async move {
            let mut service = ClusterServiceClient::new(channel);
            let call = service.get_cluster(GetClusterRequest { stale: true });
            let answer = tokio::time::timeout(PROBE_TIMEOUT, call).await;
            (address, answer.ok().and_then(Result::ok))
        })
        .collect();
    let answers = futures::future::join_all(probes).await;
    // Use the leader's view for members whose address this client does not have.
    let leader = answers.iter().find_map(|(_, answer)| {
        let answer = answer.as_ref()?.get_ref();
        (answer.answered_by == cluster.leader_id).then_some(answer)
    });
    for member in &mut cluster.members {
        let probe = answers
            .iter()
            .find(|(address, _)| *address == member.address);
        let leaders_view = leader.and_then(|answer| {
            answer
                .members
                .iter()
                .find(|known_member| known_member.id == member.id)
        });
        match (probe, leaders_view) {
            (Some((_, answer)), _) => member.reachable = answer.is_some(),
            (None, Some(leaders_view)) => member.reachable = leaders_view.reachable,
            (None, None) => {}
        }
        if let Some(leaders_view) = leaders_view {
            member.matched_index = leaders_view.matched_index;
        }
    }
    Ok(cluster)
}

pub fn members(style: Style, cluster: &Cluster) -> String {
    let standing = |member: &Member| match member.reachable {
        true => Standing::Up(None),
        false => Standing::Silent,
    };
    list(style, &Controller::all(cluster, standing))
}

fn view(style: Style, cluster: &Cluster) -> String {
    let details = lines(cluster_details(cluster));
    format!("{details}\n{}", members(style, cluster))
}

#[cfg(test)]
pub mod test {
    use nube_proto::v1::MemberRole;

    use super::*;

    /// Three controllers: the second is the leader and the third is unreachable.
    pub fn sample() -> Cluster {
        let member = |id: u64, role: MemberRole, reachable: bool| Member {
            id,
            address: format!("127.0.0.1:710{id}"),
            role: role as i32,
            reachable,
            matched_index: 40 + id,
            ..Member::default()
        };
        Cluster {
            id: "0123456789abcdef0123456789abcdef".into(),
            members: vec![
                member(1, MemberRole::Follower, true),
                member(2, MemberRole::Leader, true),
                member(3, MemberRole::Follower, false),
            ],
            leader_id: 2,
            term: 3,
            commit_index: 43,
            applied_index: 43,
            time_ms: 1_790_000_000_000,
            state_hash: "ab".repeat(32),
            nodes: 2,
            nodes_ready: 2,
            instances: 1,
            instances_running: 1,
            answered_by: 1,
            version: "0.1.0".into(),
            ..Cluster::default()
        }
    }

    #[test]
    fn joining_and_leaving_members_are_marked() {
        let mut cluster = sample();
        cluster.members[2].leaving = true;
        let newcomer = |id: u64, role: MemberRole, joining| Member {
            id,
            address: format!("10.0.0.{id}:7000"),
            role: role as i32,
            reachable: true,
            name: format!("spare-{id}"),
            joining,
            ..Member::default()
        };
        cluster
            .members
            .push(newcomer(4, MemberRole::Learner, false));
        cluster.members.push(newcomer(5, MemberRole::Learner, true));
        let text = members(Style::default(), &cluster);
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        crate::golden::check("cluster_members", &text);
    }

    #[test]
    fn the_leader_is_marked() {
        let text = view(Style::default(), &sample());
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        crate::golden::check("cluster_status", &text);
    }

    #[test]
    fn a_member_of_unknown_version_is_not_taken_for_an_old_one() {
        let new = ("0.3.0", 2);
        let old = ("0.2.0", 1);
        let unknown = ("", 0);
        for (members, cluster_version, expected) in [
            (vec![], 0, true),
            (vec![new, unknown], 0, true),
            (vec![new, unknown], 2, false),
            (vec![new, new], 1, true),
            (vec![new, old], 1, false),
            (vec![unknown, unknown], 0, true),
        ] {
            let member = |&(version, cluster_version_max): &(&str, u32)| Member {
                version: version.to_owned(),
                cluster_version_max,
                ..Member::default()
            };
            let cluster = Cluster {
                members: members.iter().map(member).collect(),
                cluster_version,
                version: nube_os::version::text().to_owned(),
                ..Cluster::default()
            };
            assert_eq!(
                is_upgrading(&cluster),
                expected,
                "{members:?} at {cluster_version}"
            );
        }
    }
}
