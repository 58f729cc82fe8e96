//! The problem service. `reconcile::problems` keeps the list.

use std::cmp::Reverse;

use nube_proto::v1;
use nube_proto::v1::problem_service_server::ProblemService;
use nube_state::cluster::problem;
use tonic::{Request, Response};

use crate::context::SharedContext;
use crate::wire::{Reply, convert};

pub struct Service {
    pub context: SharedContext,
}

#[tonic::async_trait]
impl ProblemService for Service {
    async fn list_problems(
        &self,
        _: Request<v1::ListProblemsRequest>,
    ) -> Reply<v1::ListProblemsResponse> {
        let state = self.context.read().await?;
        let mut open = Vec::from_iter(problem::open(&state, None));
        open.sort_by_key(|problem| (Reverse(problem.finding.severity), problem.since));
        let problems = open.into_iter().map(convert::cluster::problem).collect();
        Ok(Response::new(v1::ListProblemsResponse { problems }))
    }
}
