//! The service for segments and their cables.

use futures::StreamExt;
use nube_proto::agent::v1::CaptureTarget;
use nube_proto::agent::v1::open_stream::Kind;
use nube_proto::v1;
use nube_proto::v1::segment_service_server::SegmentService;
use nube_state::network::segment::wiring::SetCable;
use nube_state::network::segment::{self, Change, Segment};
use nube_state::{Command, Instance, State};
use nube_types::SegmentId;
use nube_types::limits::{CAPTURE_SECONDS_MAX, INTERFACES_PER_INSTANCE_MAX};
use tonic::{Request, Response, Status};

use crate::api::compute::{serial, stream};
use crate::api::mutate::{self, mutate};
use crate::api::{resolve, warning};
use crate::auth;
use crate::context::SharedContext;
use crate::sessions::attach::Attached;
use crate::wire::stream::BoxStream;
use crate::wire::{Reply, convert, field, page, status};

const CAPTURE_SECONDS_DEFAULT: u32 = 30;

pub struct Service {
    pub context: SharedContext,
}

/// Returns the index of the further interface with this name, among the first `count`.
fn position(instance: &Instance, name: &str, count: usize) -> Result<u8, Status> {
    let matching = (0..)
        .take(count)
        .find(|position| instance.interface_name(usize::from(*position)) == name);
    matching.ok_or_else(|| {
        let names = Vec::from_iter(
            (0..instance.interfaces().len()).map(|position| instance.interface_name(position)),
        );
        let rule = match names.is_empty() {
            true => format!(
                "`{}` has no further interface; its first would be {}",
                instance.name,
                instance.interface_name(0)
            ),
            false => format!(
                "the further interfaces of `{}` are {}; name one of them",
                instance.name,
                names.join(", ")
            ),
        };
        status::invalid("interface", rule)
    })
}

#[tonic::async_trait]
impl SegmentService for Service {
    async fn create_segment(
        &self,
        request: Request<v1::CreateSegmentRequest>,
    ) -> Reply<v1::Segment> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let create = |state: &State| {
            let network = resolve::network(state, permit.project, &change.network)?.id;
            Ok(Command::ChangeSegment(
                permit.project,
                SegmentId(rand::random()),
                Change::Create {
                    name: name.clone(),
                    network,
                },
            ))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        done.show(SegmentId(done.digits()?), convert::lab::segment)
    }

    async fn list_segments(
        &self,
        request: Request<v1::ListSegmentsRequest>,
    ) -> Reply<v1::ListSegmentsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let segments = segment::of_project(&state, caller.project);
        page::list(
            &message,
            &state,
            segments,
            |segment| segment.id,
            |segment| convert::lab::segment(&state, segment),
        )
    }

    async fn delete_segment(
        &self,
        request: Request<v1::DeleteSegmentRequest>,
    ) -> Reply<v1::DeleteSegmentResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let id = resolve::owned::<Segment>(state, permit.project, &change.segment)?.id;
            Ok(Command::ChangeSegment(permit.project, id, Change::Delete))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteSegmentResponse {}))
    }

    async fn set_cable(&self, request: Request<v1::SetCableRequest>) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(|_, applied| {
            warning::first_instance(applied)
                .inspect(|instance| warning::if_network_is_fixed(applied.state, instance));
        });
        let set = |state: &State| {
            let instance = resolve::instance(state, permit.project, &change.instance)?;
            let segment = field::optional(&change.segment, |name| {
                resolve::owned::<Segment>(state, permit.project, name)
            })?;
            Ok(Command::SetCable(SetCable {
                project: permit.project,
                instance: instance.id,
                // The state machine explains why one more cannot be added.
                position: position(instance, &change.interface, INTERFACES_PER_INSTANCE_MAX + 1)?,
                segment: segment.map(|segment| segment.id),
                is_unplugged: change.unplugged,
            }))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        crate::api::compute::instance::changed(&done, &permit)
    }

    type CapturePacketsStream = BoxStream<v1::CapturePacketsResponse>;

    async fn capture_packets(
        &self,
        request: Request<v1::CapturePacketsRequest>,
    ) -> Reply<Self::CapturePacketsStream> {
        let (caller, message) = auth::take(request)?;
        let seconds = match message.seconds {
            0 => CAPTURE_SECONDS_DEFAULT,
            1..=CAPTURE_SECONDS_MAX => message.seconds,
            _ => {
                return Err(status::invalid(
                    "seconds",
                    format!("{} is not 1 to {CAPTURE_SECONDS_MAX}", message.seconds),
                ));
            }
        };
        let instance = stream::find(&self.context, caller.project, &message.instance).await?;
        stream::check_no_exam(&self.context.views.now(), &caller)?;
        let position = position(&instance, &message.interface, instance.interfaces().len())?;
        serial::must_have_power(&instance, "packets")?;

        let kind = Kind::Capture(CaptureTarget {
            position: position.into(),
            seconds,
        });
        let Attached { up, down } = stream::open(&self.context, &instance, kind, 0).await?;
        let parts = serial::data_only(up).map(move |data| {
            // The host stops recording when this half closes.
            let _held = &down;
            data.map(|data| v1::CapturePacketsResponse { data })
        });
        Ok(Response::new(Box::pin(parts)))
    }
}
