//! The service for child projects and classes.

mod apply;
mod control;
mod cost;
pub(crate) mod lab;
mod plan;
mod settings;

use nube_proto::v1;
use nube_proto::v1::child_service_server::ChildService;
use nube_state::billing::account;
use nube_state::identity::child::limits::Limits;
use nube_state::identity::child::template::SetClassTemplate;
use nube_state::identity::child::{self, Child, CreateChild, UpdateChild};
use nube_state::identity::invitation;
use nube_state::{Command, Outcome, Project, State};
use nube_types::{NetworkId, ProjectId};
use tonic::{Request, Response, Status};

use self::plan::Plan;
use crate::api::compute::launch;
use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::auth::token::Token;
use crate::auth::{self, Caller};
use crate::context::{Context, SharedContext};
use crate::wire::{Reply, convert, field, page, status};

/// The default limit of invitations leaves room for teams, and for links that expire unused.
const INVITATIONS_PER_CHILD: u32 = 3;
const INVITATIONS_MAX: u32 = 100_000;

pub struct Service {
    pub context: SharedContext,
}

/// Returns the name of a parent's child. The prefix keeps tenants out of each other's names.
fn full_name(state: &State, parent: ProjectId, name: &str) -> String {
    format!("{}.{name}", account::project_name(state, parent))
}

/// Finds a child of the caller's project by its id, its full name, or its name without the parent's
/// prefix.
pub(super) fn find<'a>(
    state: &'a State,
    caller: &Caller,
    reference: &str,
) -> Result<&'a Child, Status> {
    resolve::required("child", reference)?;
    let parent = caller.project;
    let own_child = |name: &str| {
        state
            .children
            .get(&(parent, auth::find_project(state, name)?.id))
    };
    own_child(reference)
        .or_else(|| own_child(&full_name(state, parent, reference)))
        .filter(|child| caller.may_reach_class(state, class_name(child)))
        .ok_or_else(|| status::not_found("child project", reference))
}

fn class_name(child: &Child) -> &str {
    child.seat.as_ref().map_or("", |seat| seat.class.as_str())
}

/// Adds the links of the caller's own open invitations to a project that were not mailed.
pub(super) fn add_links(
    context: &Context,
    state: &State,
    caller: &Caller,
    project: ProjectId,
    people: &mut [v1::Attendee],
) {
    // A link from a cluster admin proves its address, so nobody else may see it.
    let own_links = invitation::of_scope(state, Some(project)).filter(|invitation| {
        let spec = &invitation.spec;
        invitation.is_open(state) && !spec.is_mailed && spec.sender == caller.principal
    });
    for invitation in own_links {
        if let Some(invited) = people
            .iter_mut()
            .find(|person| person.email == invitation.spec.email)
        {
            invited.invitation_url = context.link(state, Token::Invitation(invitation.spec.key));
        }
    }
}

/// Converts a child as the caller may see it.
pub(super) fn shown(context: &Context, state: &State, caller: &Caller, child: &Child) -> v1::Child {
    let mut message = convert::child::child(state, child, caller.sees_hosts());
    add_links(context, state, caller, child.project, &mut message.people);
    if caller.assisting.is_some() {
        message.spent_nanos = 0;
        message.currency.clear();
        message.limits.get_or_insert_default().spending_nanos = None;
    }
    message
}

impl Service {
    fn changed(&self, done: &Done, caller: &Caller) -> Reply<v1::Child> {
        let Outcome::Project(id) = done.outcome else {
            return Err(done.unexpected("changing a child"));
        };
        let child = find(&done.state, caller, &id.to_string())?;
        Ok(Response::new(shown(
            &self.context,
            &done.state,
            caller,
            child,
        )))
    }
}

#[tonic::async_trait]
impl ChildService for Service {
    async fn allow_children(
        &self,
        request: Request<v1::AllowChildrenRequest>,
    ) -> Reply<v1::Project> {
        let (permit, change) = mutate::take(request)?;
        let default_invitations = change.children_max.saturating_mul(INVITATIONS_PER_CHILD);
        let invitations_max = change.invitations_max.unwrap_or(default_invitations);
        if change
            .invitations_max
            .is_some_and(|count| count > INVITATIONS_MAX)
        {
            return Err(status::invalid(
                "invitations_max",
                format!("{invitations_max} is not 0 to {INVITATIONS_MAX}"),
            ));
        }
        let allow = Command::AllowChildren(permit.project, change.children_max, invitations_max);
        let done = mutate(&self.context, &change, &permit, |_| Ok(allow.clone())).await?;
        done.show(permit.project, convert::project)
    }

    async fn create_child(&self, request: Request<v1::CreateChildRequest>) -> Reply<v1::Child> {
        let (permit, change) = mutate::take(request)?;
        let name = field::name("name", &change.name)?;
        let create = |state: &State| {
            Ok(Command::CreateChild(Box::new(CreateChild {
                parent: permit.project,
                project: ProjectId(rand::random()),
                name: field::name("name", &full_name(state, permit.project, name.as_str()))?,
                network: NetworkId(rand::random()),
                quota: settings::quota(change.quota, settings::QUOTA_DEFAULT),
                limits: settings::limits(state, change.limits.as_ref(), Limits::default())?,
                seat: None,
            })))
        };
        self.changed(
            &mutate(&self.context, &change, &permit, create).await?,
            &permit,
        )
    }

    async fn update_child(&self, request: Request<v1::UpdateChildRequest>) -> Reply<v1::Child> {
        let (permit, change) = mutate::take(request)?;
        // A stale view would bring back earlier values of the fields that are absent.
        self.context.read().await?;
        let update = |state: &State| {
            let child = find(state, &permit, &change.child)?;
            let project: &Project = resolve::by_id(state, child.project)?;
            let update = UpdateChild {
                project: project.id,
                quota: settings::quota(change.quota, project.quota),
                limits: settings::limits(state, change.limits.as_ref(), child.limits.clone())?,
            };
            settings::warn_of_surprises(child, &project.quota, &update);
            Ok(Command::UpdateChild(Box::new(update)))
        };
        self.changed(
            &mutate(&self.context, &change, &permit, update).await?,
            &permit,
        )
    }

    async fn list_children(
        &self,
        request: Request<v1::ListChildrenRequest>,
    ) -> Reply<v1::ListChildrenResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        field::optional(&message.class_name, |name| {
            field::host_name("class_name", name)
        })?;
        let is_wanted = |child: &&Child| {
            let class = class_name(child);
            (message.class_name.is_empty() || class == message.class_name)
                && child.removed.is_none()
                && caller.may_reach_class(&state, class)
        };
        let children = child::living(&state, caller.project).filter(is_wanted);
        let show = |child: &_| shown(&self.context, &state, &caller, child);
        page::list(&message, &state, children, |child| child.project, show)
    }

    async fn control_child(&self, request: Request<v1::ControlChildRequest>) -> Reply<v1::Child> {
        let (permit, change) = mutate::take(request)?;
        control::run(&self.context, &permit, &change).await?;
        let state = self.context.views.now();
        let child = find(&state, &permit, &change.child)?;
        Ok(Response::new(shown(&self.context, &state, &permit, child)))
    }

    async fn set_class_template(
        &self,
        request: Request<v1::SetClassTemplateRequest>,
    ) -> Reply<v1::SetClassTemplateResponse> {
        let (permit, change) = mutate::take(request)?;
        let class = field::host_name("class_name", &change.class_name)?;
        // A name stands for the newest version, which a stale view may lack.
        self.context.read().await?;
        let set = |state: &State| {
            let lab = plan::class_lab(state, permit.project, &change.lab, &change.image)?;
            let first_server = lab.and_then(|(_, definition)| definition.servers.first());
            let as_launch = v1::LaunchInstancesRequest {
                image: first_server.map_or(change.image.clone(), |server| server.image.to_string()),
                ..Default::default()
            };
            Ok(Command::SetClassTemplate(SetClassTemplate {
                parent: permit.project,
                class: class.clone(),
                image: launch::image(state, permit.project, &as_launch)?.id,
                lab: lab.map(|(id, _)| id),
            }))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        let Outcome::Image(image) = done.outcome else {
            return Err(done.unexpected("changing a template"));
        };
        let image_id = image.to_string();
        Ok(Response::new(v1::SetClassTemplateResponse { image_id }))
    }

    async fn plan_class(&self, request: Request<v1::PlanClassRequest>) -> Reply<v1::ClassPlan> {
        let (caller, message) = auth::take(request)?;
        let plan = Plan::new(&self.context, &caller, message.spec).await?;
        Ok(Response::new(plan.message()))
    }

    async fn apply_class(&self, request: Request<v1::ApplyClassRequest>) -> Reply<v1::ClassPlan> {
        let (permit, change) = mutate::take(request)?;
        let mut plan = Plan::new(&self.context, &permit, change.spec.clone()).await?;
        apply::run(&self.context, &permit, &change, &mut plan).await?;
        Ok(Response::new(plan.message()))
    }
}
