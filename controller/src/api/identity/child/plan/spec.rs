//! Validates what a teacher asks for, and turns the roster into seats.

use std::collections::{BTreeMap, BTreeSet};

use nube_proto::v1;
use nube_state::cluster::version;
use nube_state::compute::lab::{Definition, Lab};
use nube_state::compute::timetable::{Period, Week};
use nube_state::identity::child::limits::Limits;
use nube_state::identity::child::seat::{Attendee, Seat};
use nube_state::identity::child::{parent, template};
use nube_state::site::site;
use nube_state::storage::image::OfferImage;
use nube_state::{Command, Image, Quota, State};
use nube_types::limits::INVITATIONS_PER_PROJECT_MAX;
use nube_types::{LabId, Mib, Name, ProjectId};
use tonic::Status;

use crate::api::compute::lab::up;
use crate::api::compute::launch::{self, ValidatedLaunch};
use crate::api::identity::child::lab;
use crate::api::identity::child::settings;
use crate::api::resolve;
use crate::api::warning;
use crate::auth::Caller;
use crate::context::Context;
use crate::wire::roster::{self, Row};
use crate::wire::timetable;
use crate::wire::{field, status};

/// A roster has at most this many people, so no request needs more renames.
const RENAMES_MAX: usize = 1_000;

pub struct Spec {
    pub parent: ProjectId,
    pub class: Name,
    pub seats: Vec<Seat>,
    pub limits: Limits,
    /// The hours that the request sets.
    pub hours: Option<(Week, Period)>,
    /// A launch in the parent for each server of a seat. They stand for those in the children.
    pub launches: Vec<ValidatedLaunch>,
    /// The command that offers the template to the children, unless they can use it already.
    pub offer: Option<Command>,
    /// Whether people get invitations. Without them, single sign-on admits people by their address.
    pub invites: bool,
    /// Earlier addresses or team names, each with its new one.
    pub renames: BTreeMap<String, String>,
    quota: Option<v1::ChildQuota>,
}

/// Returns the roster's rows, and passes its notes on as warnings.
async fn read_roster(
    file: impl AsRef<[u8]> + Send + 'static,
    choices: roster::Choices,
) -> Result<Vec<Row>, Status> {
    let parsed = tokio::task::spawn_blocking(move || roster::parse(file.as_ref(), &choices)).await;
    let parsed = parsed.map_err(|error| status::fault("reading a roster", &error))?;
    let roster = parsed.map_err(|rule| status::invalid("roster", rule))?;
    roster.notes.into_iter().for_each(warning::add);
    Ok(roster.rows)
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
        let lab = class_lab(
            state,
            parent,
            &request.lab,
            &(request.image.clone() + &request.instance_type),
        )?;
        let requests = match lab {
            Some((_, definition)) => Vec::from_iter(definition.servers.iter().map(up::request)),
            None => vec![v1::LaunchInstancesRequest {
                image: request.image,
                instance_type: request.instance_type,
                ..Default::default()
            }],
        };
        let mut launches = Vec::new();
        for request in &requests {
            let launch = launch::check(
                context,
                state,
                caller,
                request,
                launch::image(state, parent, request)?,
            )?;
            launch::check_image(state, &launch)
                .map_err(|refusal| status::from_refusal(&refusal))?;
            launches.push(launch);
        }
        let image = launch::image(state, parent, &requests[0])?;
        let types = BTreeSet::from_iter(launches.iter().map(|launch| launch.size.name.clone()));
        let limits = limits(state, request.limits.as_ref(), &types)?;

        let choices = roster::Choices {
            email_column: request.email_column,
            team_column: request.team_column,
            domain: request.domain,
        };
        let rows = read_roster(request.roster, choices).await?;
        let empty_seat = Seat {
            class: class.clone(),
            team: String::new(),
            people: Vec::new(),
            image: image.id,
            instance_type: launches[0].size.name.clone(),
            lab: lab.map(|(id, _)| id),
        };
        Ok(Self {
            parent,
            class,
            seats: seats(rows, &empty_seat)?,
            limits,
            hours: request
                .hours
                .map(|hours| timetable::read(&hours, state.time))
                .transpose()?,
            launches,
            offer: offer(state, parent, image)?,
            invites: request.invite || site::current(state).provider.is_none(),
            quota: request.quota,
            renames: request.renames,
        })
    }

    /// Returns whether the request names a limit that differs from the `present` quota.
    pub fn names_other_quota(&self, present: Quota) -> bool {
        settings::quota(self.quota, present) != present
    }

    /// Returns the quota of a new child. By default it fits its number of instances.
    pub fn quota(&self, seat: &Seat) -> Result<Quota, Status> {
        let sizes = || self.launches.iter().map(|launch| &launch.size);
        let needed = lab::quota_for(sizes());
        let instances = self
            .quota
            .and_then(|quota| quota.instances)
            .unwrap_or(needed.instances);
        // Each instance beyond a seat's own gets the room of its largest server.
        let largest = lab::quota_for(sizes().max_by_key(|size| size.memory));
        let further = instances.saturating_sub(needed.instances);
        let for_further = Quota {
            instances: further,
            vcpus: further.saturating_mul(largest.vcpus),
            memory_mib: further.saturating_mul(largest.memory_mib),
            disk_mib: further.saturating_mul(largest.disk_mib),
            ..Quota::NONE
        };
        let fitting = Quota {
            ssh_keys: settings::SSH_KEYS_PER_PERSON * seat.people.len() as u64,
            ..needed.plus(&for_further)
        };
        let quota = settings::quota(self.quota, fitting);
        if needed.minus(&quota) != Quota::NONE {
            let servers = match &self.launches[..] {
                [only] => format!("one {}", only.size.name),
                all => format!("the lab's {} servers", all.len()),
            };
            let rule = format!(
                "too small for {servers} with {} vCPU, {} of memory and {} of disk; raise it or leave it out",
                needed.vcpus,
                Mib(needed.memory_mib),
                Mib(needed.disk_mib)
            );
            return Err(status::invalid("quota", rule));
        }
        Ok(quota)
    }
}

/// Finds the lab that a request names, if it names one. `image_or_type` is the text of the
/// request's image and type, which must be empty with a lab.
pub fn class_lab<'a>(
    state: &'a State,
    parent: ProjectId,
    reference: &str,
    image_or_type: &str,
) -> Result<Option<(LabId, &'a Definition)>, Status> {
    if reference.is_empty() {
        return Ok(None);
    }
    if !image_or_type.is_empty() {
        return Err(status::invalid(
            "lab",
            "the lab's file names its images and types; leave those out",
        ));
    }
    let lab: &Lab = resolve::owned(state, parent, reference)?;
    let checked = template::check_lab(state, lab).and_then(|()| lab.definition(state));
    let (definition, _) = checked.map_err(|refusal| status::from_refusal(&refusal))?;
    up::check_permission(state, parent, definition)?;
    Ok(Some((lab.id, definition)))
}

/// Validates the limits of a class, which must include a spending limit and an end.
fn limits(
    state: &State,
    requested: Option<&v1::ChildLimits>,
    types: &BTreeSet<String>,
) -> Result<Limits, Status> {
    let defaults = Limits {
        instance_types: types.iter().cloned().collect(),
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
    let missing = types
        .iter()
        .find(|name| !limits.instance_types.contains(name));
    if let Some(instance_type) = missing.filter(|_| !limits.instance_types.is_empty()) {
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
