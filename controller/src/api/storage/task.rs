//! The task service: imports and copies that run in the background.

mod import;
pub(crate) mod run;
mod source;

use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryFutureExt};
use nube_proto::rpc::{DRY_RUN_ID, DRY_RUN_REASON, Mutation};
use nube_proto::v1;
use nube_proto::v1::image_service_server::ImageService;
use nube_proto::v1::instance_service_server::InstanceService;
use nube_proto::v1::snapshot_service_server::SnapshotService;
use nube_proto::v1::start_copy_request::Work;
use nube_proto::v1::task_service_server::TaskService;
use nube_state::cluster::operation::task::TaskKind;
use nube_state::compute::lab::{self, Lab};
use nube_types::RequestId;
use tonic::{Extensions, Request, Response, Status, Streaming};

use self::source::Source;
use super::snapshot;
use crate::api::cluster::operation;
use crate::api::compute::{instance, stream};
use crate::api::mutate::{self, Applied};
use crate::api::{resolve, warning};
use crate::context::SharedContext;
use crate::wire::convert;
use crate::wire::{Reply, status};

pub struct Service {
    pub context: SharedContext,
}

/// Calls the method that does the same in the foreground.
async fn copy(
    context: SharedContext,
    work: Work,
    caller: Extensions,
    id: String,
) -> Result<(), Status> {
    fn request<T: Mutation>(mut message: T, caller: Extensions, id: String) -> Request<T> {
        *message.request_id() = id;
        Request::from_parts(Default::default(), caller, message)
    }
    match work {
        Work::Clone(message) => {
            instance::Service { context }
                .clone_instance(request(message, caller, id))
                .map_ok(drop)
                .await
        }
        Work::Snapshot(message) => {
            snapshot::Service { context }
                .create_snapshot(request(message, caller, id))
                .map_ok(drop)
                .await
        }
        Work::Image(message) => {
            super::image::Service { context }
                .create_image(request(message, caller, id))
                .map_ok(drop)
                .await
        }
        Work::Restore(message) => {
            snapshot::Service { context }
                .restore_snapshot(request(message, caller, id))
                .map_ok(drop)
                .await
        }
    }
}

fn review_copy(request: &v1::StartCopyRequest, applied: &Applied<'_>) {
    match &request.work {
        Some(Work::Clone(work)) => warning::review_source(applied, &work.instance, "clone"),
        Some(Work::Snapshot(work)) => warning::review_source(applied, &work.instance, "snapshot"),
        Some(Work::Image(work)) => warning::review_source(applied, &work.instance, "image"),
        Some(Work::Restore(_)) | None => {}
    }
}

#[tonic::async_trait]
impl TaskService for Service {
    async fn get_catalog(&self, _: Request<v1::GetCatalogRequest>) -> Reply<v1::Catalog> {
        let catalog = source::catalog()?;
        let images = catalog
            .entries()
            .into_iter()
            .map(|(name, entry)| v1::CatalogImage {
                name: name.to_owned(),
                title: entry.title.clone(),
            });
        Ok(Response::new(v1::Catalog {
            images: images.collect(),
        }))
    }

    async fn import_image(&self, request: Request<v1::ImportImageRequest>) -> Reply<v1::Operation> {
        let (permit, change) = mutate::take(request)?;
        let source = Source::parse(&self.context.views.now(), change.source.trim())?;
        import::start(&self.context, &permit, &change, source).await
    }

    async fn upload_image(
        &self,
        request: Request<Streaming<v1::UploadImageRequest>>,
    ) -> Reply<v1::Operation> {
        let (metadata, caller, mut parts) = request.into_parts();
        let first = source::in_time(parts.message()).await??.unwrap_or_default();
        let message = first
            .import
            .ok_or_else(|| status::invalid("import", "required in the first message"))?;
        let (permit, change) = mutate::take(Request::from_parts(metadata, caller, message))?;
        let (reading, is_read) = tokio::sync::oneshot::channel::<()>();
        let data = parts.map(move |part| {
            let _reading = &reading;
            part.map(|part| part.data)
        });
        let started = import::start(
            &self.context,
            &permit,
            &change,
            Source::Upload {
                size_bytes: first.size_bytes,
                data: data.boxed(),
            },
        )
        .await?;
        // Answering would end the upload, so wait until the import has dropped the stream.
        drop(is_read.await);
        Ok(started)
    }

    async fn start_copy(&self, request: Request<v1::StartCopyRequest>) -> Reply<v1::Operation> {
        let mut caller = request.extensions().clone();
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(review_copy);
        let work = change
            .work
            .clone()
            .ok_or_else(|| status::invalid("work", "required"))?;
        if let Some(done) = mutate::remembered(&self.context, &change, &permit).await? {
            return operation::shown(&done, &permit);
        }
        caller.insert(permit.detached());
        let copying =
            |id| copy(Arc::clone(&self.context), work.clone(), caller.clone(), id).boxed();
        // A dry run comes first, so that an invalid request fails this call and not the task.
        if let Err(refused) = copying(DRY_RUN_ID.to_owned()).await
            && nube_client::error::reason_of(&refused) != DRY_RUN_REASON
        {
            return Err(refused);
        }
        let (kind, instance) = match &work {
            Work::Clone(message) => (TaskKind::Clone, message.instance.clone()),
            Work::Snapshot(message) if !message.lab.is_empty() => {
                let state = self.context.views.now();
                let lab: &Lab = resolve::owned(&state, permit.project, &message.lab)?;
                let first = lab::members(&state, lab.id)
                    .first()
                    .map(|(_, member)| member.id);
                (TaskKind::Snapshot, convert::id_or_empty(first))
            }
            Work::Snapshot(message) => (TaskKind::Snapshot, message.instance.clone()),
            Work::Image(message) => (TaskKind::Snapshot, message.instance.clone()),
            Work::Restore(message) => {
                let state = self.context.views.now();
                let snapshot =
                    snapshot::restore::find_all(&state, permit.project, &message.snapshot)?[0];
                (TaskKind::Restore, snapshot.instance.to_string())
            }
        };
        let instance = stream::find(&self.context, permit.project, &instance).await?;
        let work = copying(RequestId(rand::random()).to_string());
        let subject = run::Subject {
            kind,
            instance: Some(instance.id),
            name: instance.name,
        };
        run::start(&self.context, &permit, &change, subject, work).await
    }
}
