//! A roll claims the cluster, so that no roll from another machine runs at the same time. Two at
//! once could take a majority of the controllers down.

use std::convert::Infallible;
use std::time::Duration;

use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::{ClaimRollRequest, Cluster};

use crate::output::progress::warn;

/// The claim outlasts several missed renewals.
const RENEW_EVERY: Duration = Duration::from_secs(60);
/// Claims exist from this cluster version on.
const FIRST_CLUSTER_VERSION: u32 = 4;

#[derive(Clone, Copy)]
pub struct Claim<'a> {
    client: &'a Client,
    /// `None` on a cluster that is too old to have claims.
    roll: Option<u64>,
}

impl<'a> Claim<'a> {
    pub async fn take(client: &'a Client, cluster: &Cluster, roll: u64) -> Result<Self> {
        let roll = (cluster.cluster_version >= FIRST_CLUSTER_VERSION).then_some(roll);
        let claim = Self { client, roll };
        claim.renew().await?;
        Ok(claim)
    }

    pub async fn renew(self) -> Result<()> {
        self.send(false).await
    }

    pub async fn keep(self) -> Infallible {
        loop {
            tokio::time::sleep(RENEW_EVERY).await;
            // The cluster may be down for the roll's own reboot. The roll itself renews the claim
            // before each command, and stops if that fails.
            drop(self.renew().await);
        }
    }

    pub async fn release(self) {
        if self.send(true).await.is_err() {
            warn("a roll from another machine has to wait for up to five minutes");
        }
    }

    async fn send(self, release: bool) -> Result<()> {
        let Some(roll) = self.roll else {
            return Ok(());
        };
        let request = ClaimRollRequest {
            request_id: self.client.request_id(),
            roll,
            release,
        };
        self.client.call("roll", request).await.map(drop)
    }
}
