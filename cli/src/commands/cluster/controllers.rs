//! What the controllers allow when a machine goes down: the quorum, and the handover of leadership.

use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_present::health::cluster::{best_view, standing, votes};
use nube_proto::v1::{Member, TransferLeadershipRequest};
use nube_report::survey;

use crate::output::progress::Progress;

#[derive(Debug, Clone)]
pub struct Controller {
    pub member: Member,
    /// Whether the controller answers, and has caught up with the log.
    pub is_good: bool,
}

#[derive(Debug, Clone)]
pub struct Controllers {
    pub all: Vec<Controller>,
    pub leader: u64,
}

/// What becomes of the quorum while some controllers are down.
#[derive(Debug, PartialEq, Eq)]
pub enum Quorum {
    Kept,
    /// Even a healthy cluster of this layout has no majority without them.
    Interrupted,
    /// The majority is missing because these other voters are not good.
    Endangered(Vec<u64>),
}

impl Controllers {
    /// Asks every controller, and leaves out members that are being removed. Fails without a leader.
    pub async fn survey(client: &Client) -> Result<Self> {
        let answers = survey::ask_all(client).await;
        let view = best_view(&answers).filter(|view| view.leader_id != 0);
        let view =
            view.ok_or_else(|| Error::new(Exit::Unavailable, "the cluster has no leader"))?;
        let present = view.members.iter().filter(|member| !member.leaving);
        let with_standing = |member: &Member| Controller {
            member: member.clone(),
            is_good: standing(&answers, view, member).is_good(),
        };
        Ok(Self {
            all: present.map(with_standing).collect(),
            leader: view.leader_id,
        })
    }

    fn voters_besides(&self, leaving: &[u64]) -> impl Iterator<Item = &Controller> {
        let voters = self
            .all
            .iter()
            .filter(|controller| votes(&controller.member));
        voters.filter(|voter| !leaving.contains(&voter.member.id))
    }

    /// Returns what becomes of the quorum while the members with the ids `leaving` are down.
    pub fn quorum_without(&self, leaving: &[u64]) -> Quorum {
        let majority = self.voters_besides(&[]).count() / 2 + 1;
        let (good, bad): (Vec<_>, Vec<_>) = self
            .voters_besides(leaving)
            .partition(|voter| voter.is_good);
        match (good.len() >= majority, bad.is_empty()) {
            (true, _) => Quorum::Kept,
            (false, true) => Quorum::Interrupted,
            (false, false) => Quorum::Endangered(bad.iter().map(|voter| voter.member.id).collect()),
        }
    }

    /// If the leader is among `leaving`, transfers leadership to a good voter that stays, if any.
    pub async fn hand_over(
        &self,
        client: &Client,
        leaving: &[u64],
        progress: &Progress,
    ) -> Result<()> {
        let successor = self.voters_besides(leaving).find(|voter| voter.is_good);
        let Some(successor) = successor.filter(|_| leaving.contains(&self.leader)) else {
            return Ok(());
        };
        let request = TransferLeadershipRequest {
            member_id: successor.member.id,
            ..Default::default()
        };
        client.call("transfer leadership", request).await?;
        progress.print(&format!("controller {} leads", successor.member.id));
        Ok(())
    }
}

impl Quorum {
    /// Says what happens while this machine is down, unless the quorum is kept.
    pub fn warning(&self, machine: &str) -> Option<String> {
        let consequence =
            format!("the API stops while {machine} is down, but the guests keep running");
        match self {
            Self::Kept => None,
            Self::Interrupted => Some(consequence),
            Self::Endangered(ids) => {
                let ids = Vec::from_iter(ids.iter().map(u64::to_string)).join(", ");
                Some(format!(
                    "controller {ids} is down or behind, so {consequence}"
                ))
            }
        }
    }
}

#[cfg(test)]
mod test {
    use nube_proto::v1::MemberRole;

    use super::*;

    #[test]
    fn a_quorum_that_a_repair_would_save_is_endangered() {
        for (are_good, expected) in [
            (&[true, true, true][..], Quorum::Kept),
            (&[false, true, true], Quorum::Kept),
            (&[true, false, true], Quorum::Endangered(vec![2])),
            (&[true, false, true, true, true], Quorum::Kept),
            (&[true, true], Quorum::Interrupted),
            (&[true], Quorum::Interrupted),
        ] {
            let voter = |(id, is_good): (u64, &bool)| Controller {
                member: Member {
                    id,
                    role: MemberRole::Follower.into(),
                    ..Member::default()
                },
                is_good: *is_good,
            };
            let controllers = Controllers {
                all: (1..).zip(are_good).map(voter).collect(),
                leader: 1,
            };
            assert_eq!(controllers.quorum_without(&[1]), expected, "{are_good:?}");
        }
    }
}
