//! The controllers as this one sees them, for the API and for the leader's health checks.

use nube_consensus::Role;
use nube_proto::v1;
use nube_state::{Member, State};

use super::Context;
use crate::config::{self, Config};
use crate::replica::propose::MEMBER_SILENT_MS;
use crate::wire::convert::id_or_empty;

impl Context {
    /// Returns the members with their roles, and with what each has reported about itself.
    pub fn members(&self, state: &State) -> Vec<v1::Member> {
        let with_report = |member: v1::Member| {
            let reported = self.versions.reported_by(member.id);
            v1::Member {
                version: reported.version,
                cluster_version_max: reported.cluster_version_max,
                disk_mib: reported.disk_mib,
                free_disk_mib: reported.free_disk_mib,
                ..member
            }
        };
        let members = members(state, &self.raft.status(), &self.config);
        members.into_iter().map(with_report).collect()
    }
}

/// Combines the members table with each member's Raft status. While a new cluster's table is still
/// empty, the members come from the configuration.
fn members(state: &State, raft: &nube_consensus::Status, config: &Config) -> Vec<v1::Member> {
    let me = config.id;
    if state.members.is_empty() {
        let from_seed = |seed: &config::Member| Member {
            id: seed.id,
            address: seed.address.clone(),
            agent_address: seed.agent_address.clone(),
            name: None,
            removed_at: None,
            revision: 0,
        };
        let rows = config.members.iter().map(from_seed);
        return rows.map(|row| convert(&row, raft, me)).collect();
    }
    // Removed members are listed until they have left the Raft configuration.
    let is_listed = |row: &&Member| row.removed_at.is_none() || raft.is_member(row.id);
    let rows = state.members.iter().filter(is_listed);
    rows.map(|row| convert(row, raft, me)).collect()
}

/// Describes a member as the controller `me` sees it.
pub fn convert(row: &Member, raft: &nube_consensus::Status, me: u64) -> v1::Member {
    let member = raft.members.iter().find(|member| member.id == row.id);
    let role = if raft.leader == Some(row.id) {
        v1::MemberRole::Leader
    } else if member.is_none_or(|member| !member.voter) {
        v1::MemberRole::Learner
    } else if row.id == me && raft.role == Role::Candidate {
        v1::MemberRole::Candidate
    } else {
        v1::MemberRole::Follower
    };
    let last_contact_ms = member.and_then(|member| member.last_contact_ms);
    v1::Member {
        id: row.id,
        address: row.address.clone(),
        role: role.into(),
        reachable: row.id == me
            || raft.leader == Some(row.id)
            || last_contact_ms.is_some_and(|ms| ms < MEMBER_SILENT_MS),
        matched_index: member.and_then(|member| member.matched).unwrap_or_default(),
        name: id_or_empty(row.name.as_ref()),
        joining: row.removed_at.is_none() && member.is_none(),
        leaving: row.removed_at.is_some(),
        agent_address: row.agent_address.clone().unwrap_or_default(),
        ..v1::Member::default()
    }
}
