//! Previews a launch, and explains the placement of an existing instance.

use nube_billing::{ADDRESS, EXPOSED_PORT};
use nube_proto::v1;
use nube_state::billing::budget;
use nube_state::compute::instance::resize;
use nube_state::identity::project;
use nube_state::network::{address, exposed_port};
use nube_state::{InstanceType, Kind, State};
use nube_types::limits::INSTANCES_PER_LAUNCH_MAX;
use nube_types::{Mib, Nanos, ProjectId};
use tonic::Status;

use super::launch;
use crate::api::resolve;
use crate::auth::Caller;
use crate::context::Context;
use crate::placement::{self, lessons};
use crate::wire::{convert, status};

/// Runs a launch on one view without committing it.
pub async fn preview(
    context: &Context,
    caller: &Caller,
    request: &v1::LaunchInstancesRequest,
) -> Result<v1::LaunchPreview, Status> {
    let state = context.read().await?;
    let image = launch::image(&state, caller.project, request)?;
    let validated = launch::check(context, &state, caller, request, image)?;
    let count = validated.names.len().min(INSTANCES_PER_LAUNCH_MAX as usize);
    // New volumes have the price and quota of a larger disk.
    let mut size = validated.size.clone();
    let new_volumes = nube_state::storage::volume::bound::total(&validated.volumes.new);
    size.disk.0 = size.disk.0.saturating_add(new_volumes.0);
    let rows = project::quota_rows(&state, validated.project, &size, count as u64);
    let exceeded = rows.iter().find(|row| !row.fits()).map(project::exceeded);
    let placed = launch::place(context, &state, &validated);
    let refusal = launch::check_image(&state, &validated)
        .err()
        .or(budget::admit(&state, validated.project).err())
        .or(exceeded)
        .map(|refusal| status::from_refusal(&refusal))
        .or(placed.refusal);
    let unit_price = convert::price_of(&state, validated.project, &size.name, size.disk);
    let factor = i64::try_from(count).unwrap_or(i64::MAX);
    let times_count = |Nanos(price)| price.saturating_mul(factor);
    let named = validated.names.iter().zip(&placed.chosen);
    let placements = named.map(|(name, (_, explanation))| {
        let id_and_name = (String::new(), name.to_string());
        placement::shown(&state, explanation, caller.sees_hosts(), id_and_name)
    });
    let mut preview = v1::LaunchPreview {
        revision: state.placement_revision,
        price_nanos_per_hour: times_count(unit_price.running),
        always_nanos_per_hour: times_count(unit_price.always),
        price_nanos_per_month: monthly(&state, validated.project, &size, count as u64).0,
        currency: state.prices.currency.clone(),
        quota: rows.iter().map(quota_left).collect(),
        placements: placements.collect(),
        refusal: refusal
            .map(|status| status.message().to_owned())
            .unwrap_or_default(),
        time_ms: state.time.0,
        runway: None,
        instance_type: validated.size.name.clone(),
        backup_schedule: None,
        room_note: String::new(),
    };
    if preview.refusal.is_empty() {
        let room_note = launch::room_note(&validated, placed.must_wait);
        // Finds errors that only `apply` detects, such as a name or address in use.
        let volumes = validated.volumes.clone();
        let mut command = launch::propose(context, validated, placed.chosen);
        command.if_revision = None;
        let command = volumes.command(command);
        let after = nube_state::apply::previewed(&state, &command);
        let after = after.map_err(|refusal| status::from_refusal(&refusal))?;
        match lessons::check(&state, caller.project, &command) {
            Ok(()) => preview.room_note = room_note,
            Err(refusal) => refusal.message().clone_into(&mut preview.refusal),
        }
        add_public(&mut preview, &state, &after, caller.project);
        let gets_schedule = after.backup_schedules.len() > state.backup_schedules.len();
        preview.backup_schedule =
            gets_schedule.then(|| convert::storage::default_schedule(&state, caller.project));
    }
    let hourly = Nanos(preview.price_nanos_per_hour);
    preview.runway = convert::runway::runway(&state, caller.project, hourly);
    Ok(preview)
}

/// Adds the public addresses and exposed ports that are new in `after`. The request does not give
/// their number, because `apply` may choose a subnet that assigns addresses.
fn add_public(preview: &mut v1::LaunchPreview, state: &State, after: &State, id: ProjectId) {
    let Some(quota) = state.projects.get(&id).map(|project| project.quota) else {
        return;
    };
    let mut add = |resource: &'static str, billed: &str, limit: u64, counts: [usize; 2]| {
        let [before, after] = counts;
        let used = before as u64;
        let added = after.saturating_sub(before) as u64;
        if added == 0 {
            return;
        }
        let hour = convert::quote(state, id).hourly(billed, added);
        let month = convert::added_monthly(state, id, billed, added);
        preview.price_nanos_per_hour = preview.price_nanos_per_hour.saturating_add(hour.0);
        preview.always_nanos_per_hour = preview.always_nanos_per_hour.saturating_add(hour.0);
        preview.price_nanos_per_month = preview.price_nanos_per_month.saturating_add(month.0);
        preview.quota.push(quota_left(&project::QuotaRow {
            resource,
            limit,
            used,
            asked: added,
        }));
    };
    let counts = [state, after].map(|state| address::of_project(state, id).count());
    add("addresses", ADDRESS, quota.addresses_max(), counts);
    let counts =
        [state, after].map(|state| exposed_port::owned_by(state, (Kind::Project, id.0)).count());
    add(
        "exposed_ports",
        EXPOSED_PORT,
        quota.exposed_ports_max(),
        counts,
    );
}

/// Returns what `count` instances add to a month's bill, with any disk beyond their type's.
fn monthly(state: &State, project: ProjectId, size: &InstanceType, count: u64) -> Nanos {
    let Mib(extra_disk_mib) = resize::disk_beyond(state, &size.name, size.disk);
    let disks = convert::added_monthly(
        state,
        project,
        nube_billing::DISK,
        extra_disk_mib.saturating_mul(count),
    );
    convert::added_monthly(state, project, &size.name, count).saturating_add(disks)
}

fn quota_left(row: &project::QuotaRow) -> v1::QuotaLeft {
    v1::QuotaLeft {
        resource: row.resource.to_owned(),
        limit: row.limit,
        used: row.used,
        asked: row.asked,
        left: row.limit.saturating_sub(row.used).saturating_sub(row.asked),
    }
}

/// The explanation stored at the instance's launch.
pub fn explain(
    state: &State,
    caller: &Caller,
    reference: &str,
) -> Result<v1::PlacementExplanation, Status> {
    let instance = resolve::instance(state, caller.project, reference)?;
    let placement = state.placements.get(&instance.id);
    let placement = placement.ok_or_else(|| status::not_found(Kind::Instance, reference))?;
    let id_and_name = (instance.id.to_string(), instance.name.to_string());
    Ok(placement::shown(
        state,
        &placement.explanation,
        caller.sees_hosts(),
        id_and_name,
    ))
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::fixture::{ClusterFixture, PROJECT};

    #[test]
    fn only_new_addresses_are_quoted() {
        let mut cluster = ClusterFixture::new();
        cluster.address();
        let before = cluster.state.clone();
        cluster.address();
        cluster.address();
        let mut shown = v1::LaunchPreview::default();
        add_public(&mut shown, &before, &cluster.state, PROJECT);
        let rows = shown
            .quota
            .iter()
            .map(|row| (row.resource.as_str(), row.used, row.asked));
        assert_eq!(Vec::from_iter(rows), [("addresses", 1, 2)]);
        let unit_price = convert::quote(&before, PROJECT).hourly(ADDRESS, 1).0;
        assert!(unit_price > 0);
        assert_eq!(shown.price_nanos_per_hour, 2 * unit_price);
        assert_eq!(shown.price_nanos_per_month, 2 * 730 * unit_price);
    }
}
