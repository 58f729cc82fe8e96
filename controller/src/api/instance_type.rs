//! The instance type service.

use nube_proto::v1::instance_type_service_server::InstanceTypeService;
use nube_proto::v1::{ListInstanceTypesRequest, ListInstanceTypesResponse};
use tonic::{Request, Response, Status};

use crate::context::SharedContext;
use crate::wire::convert;

pub struct Service(pub SharedContext);

#[tonic::async_trait]
impl InstanceTypeService for Service {
    async fn list_instance_types(
        &self,
        _request: Request<ListInstanceTypesRequest>,
    ) -> Result<Response<ListInstanceTypesResponse>, Status> {
        let state = self.0.read().await?;
        let mut sizes: Vec<_> = state.instance_types.iter().collect();
        sizes.sort_by_key(|size| {
            let name = size.name.clone();
            (size.for_containers, size.memory, size.vcpus, name)
        });
        let instance_types = sizes
            .into_iter()
            .map(|size| convert::instance_type(&state, size))
            .collect();
        Ok(Response::new(ListInstanceTypesResponse { instance_types }))
    }
}
