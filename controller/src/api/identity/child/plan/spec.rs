//! Validates what a teacher asks for, and turns the roster into seats.

use std::collections::BTreeMap;

use nube_proto::v1;
use nube_state::cluster::version;
use nube_state::identity::child::limits::Limits;
use nube_state::identity::child::seat::{Attendee, Seat};
use nube_state::identity::child::{parent, template};
use nube_state::site::site;
use nube_state::storage::image::OfferImage;
use nube_state::{Command, Image, Quota, State};
use nube_types::limits::INVITATIONS_PER_PROJECT_MAX;
use nube_types::{Name, ProjectId};
use tonic::Status;

use crate::api::compute::launch::{self, ValidatedLaunch};
use crate::api::identity::child::settings;
use crate::api::warning;
use crate::auth::Caller;
use crate::context::Context;
use crate::wire::roster::{self, Row};
use crate::wire::{field, status};

/// A roster has at most this many people.
const RENAMES_MAX: usize = 1_000;

pub struct Spec {
    pub parent: ProjectId,
    pub class: Name,
    pub seats: Vec<Seat>,
    pub limits: Limits,
    /// A launch from the template in the parent, which stands for those in the children.
    pub launch: ValidatedLaunch,
    /// The command that offers the template to the children, unless they can use it already.
    pub offer: Option<Command>,
    /// Whether people get invitations. Without them, single sign-on admits people by their address.
    pub invites: bool,
    /// Earlier addresses or team names, each with its new one.
    pub renames: BTreeMap<String, String>,
    quota: Option<v1::ChildQuota>,
}

impl Spec {
    pub async fn read(
        context: &Context,
        state: &State,
        caller: &Caller,
        request: v1::ClassSpec,
    ) -> Result<Self, Status> {
        let parent = caller.project;
        let class = field::host_name("name", &request.name)?;
        parent::check_room(state, parent, 0).map_err(|refusal| status::from_refusal(&refusal))?;
        field::at_most("renames", request.renames.len(), RENAMES_MAX)?;
        let as_launch = v1::LaunchInstancesRequest {
            image: request.image,
            instance_type: request.instance_type,
            ..Default::default()
        };
        let image = launch::image(state, parent, &as_launch)?;
        let launch = launch::check(context, state, caller, &as_launch, image)?;
        launch::check_image(state, &launch).map_err(|refusal| status::from_refusal(&refusal))?;
        let limits = limits(state, request.limits.as_ref(), &launch.size.name)?;

        let choices = roster::Choices {
            email_column: request.email_column,
            team_column: request.team_column,
            domain: request.domain,
        };
        let parsed =
            tokio::task::spawn_blocking(move || roster::parse(&request.roster, &choices)).await;
        let parsed = parsed.map_err(|error| status::fault("reading a roster", &error))?;
        let roster = parsed.map_err(|rule| status::invalid("roster", rule))?;
        roster.notes.into_iter().for_each(warning::add);
        let empty_seat = Seat {
            class: class.clone(),
            team: String::new(),
            people: Vec::new(),
            image: image.id,
            instance_type: launch.size.name.clone(),
        };
        Ok(Self {
            parent,
            class,
            seats: seats(roster.rows, &empty_seat)?,
            limits,
            launch,
            offer: offer(state, parent, image)?,
            invites: request.invite || site::current(state).provider.is_none(),
            quota: request.quota,
            renames: request.renames,
        })
    }

    /// Returns the quota of a new child. By default it fits its number of instances.
    pub fn quota(&self, seat: &Seat) -> Result<Quota, Status> {
        let size = &self.launch.size;
        let for_instances = |instances: u64| Quota {
            instances,
            vcpus: instances.saturating_mul(size.vcpus.into()),
            memory_mib: instances.saturating_mul(size.memory.0),
            disk_mib: instances.saturating_mul(size.disk.0),
            ..Quota::NONE
        };
        let fitting = Quota {
            ssh_keys: settings::SSH_KEYS_PER_PERSON * seat.people.len() as u64,
            ..for_instances(self.quota.and_then(|quota| quota.instances).unwrap_or(1))
        };
        let quota = settings::quota(self.quota, fitting);
        let shortfall = for_instances(1).minus(&quota);
        if shortfall != Quota::NONE {
            let rule = format!(
                "too small for one {} with {} vCPU, {} of memory and {} of disk; raise it or leave it out",
                size.name, size.vcpus, size.memory, size.disk
            );
            return Err(status::invalid("quota", rule));
        }
        Ok(quota)
    }
}

/// Validates the limits of a class, which must include a spending limit and an end.
fn limits(
    state: &State,
    requested: Option<&v1::ChildLimits>,
    instance_type: &String,
) -> Result<Limits, Status> {
    let defaults = Limits {
        instance_types: vec![instance_type.clone()],
        ..Limits::default()
    };
    let limits = settings::limits(state, requested, defaults)?;
    limits
        .check(state, &Limits::default())
        .map_err(|refusal| status::from_refusal(&refusal))?;
    if limits.spending.is_none() {
        return Err(status::invalid(
            "spending_nanos",
            "required: the most that each may spend",
        ));
    }
    if limits.ends_at.is_none() {
        return Err(status::invalid(
            "ends_at_ms",
            "required: when the class ends",
        ));
    }
    if !limits.instance_types.is_empty() && !limits.instance_types.contains(instance_type) {
        let rule = format!("the class's own type {instance_type} is missing; add it");
        return Err(status::invalid("instance_types", rule));
    }
    Ok(limits)
}

fn offer(state: &State, parent: ProjectId, image: &Image) -> Result<Option<Command>, Status> {
    template::check(parent, image).map_err(|refusal| status::from_refusal(&refusal))?;
    // From cluster version 4, a seat's own template needs no offer.
    if image.public || version::current(state) >= version::V4 {
        return Ok(None);
    }
    Ok(
        (!image.for_children).then_some(Command::OfferImage(OfferImage {
            project: parent,
            image: image.id,
            with: None,
            offered: true,
            all_versions: false,
            to_children: true,
        })),
    )
}

/// Gives each team a seat, and each person without a team. The order of the rows does not matter.
fn seats(mut rows: Vec<Row>, empty: &Seat) -> Result<Vec<Seat>, Status> {
    rows.sort_by(|left, right| (&left.team, &left.email).cmp(&(&right.team, &right.email)));
    let mut seats = Vec::new();
    for members in rows.chunk_by(|left, right| left.team == right.team && !left.team.is_empty()) {
        let mut seat = empty.clone();
        for row in members {
            seat.team.clone_from(&row.team);
            seat.people.push(Attendee {
                email: row.email.clone(),
                name: row.name.clone(),
            });
        }
        if members.len() > INVITATIONS_PER_PROJECT_MAX {
            let rule = format!(
                "team `{}` has {} people, and may have {INVITATIONS_PER_PROJECT_MAX}; split it, or \
                 remove the column of teams",
                seat.team,
                members.len()
            );
            return Err(status::invalid("roster", rule));
        }
        seats.push(seat);
    }
    Ok(seats)
}
