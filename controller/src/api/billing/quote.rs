//! What a request would add to its project's bill, from the runs that its dry run opens.

use std::collections::{BTreeMap, HashMap};

use nube_state::State;
use nube_state::billing::ledger::totals;
use nube_types::{Nanos, ProjectId};

use crate::wire::convert;

/// The sizes that are being billed, by resource.
fn billed_sizes(state: &State, project: ProjectId) -> BTreeMap<&str, u64> {
    let mut sizes = BTreeMap::<&str, u64>::new();
    for run in totals::open_runs(state, project) {
        let size = sizes.entry(&run.resource).or_default();
        *size = size.saturating_add(run.size);
    }
    sizes
}

/// The metadata of a dry run's answer. An instance's time is not in it, because its run opens only
/// when its host reports the start.
pub fn metadata(before: &State, after: &State, project: ProjectId) -> HashMap<String, String> {
    let sizes_before = billed_sizes(before, project);
    let mut hour = Nanos(0);
    let mut month = Nanos(0);
    for (resource, size) in billed_sizes(after, project) {
        let added = size.saturating_sub(sizes_before.get(resource).copied().unwrap_or_default());
        hour = hour.saturating_add(convert::quote(before, project).hourly(resource, added));
        month = month.saturating_add(convert::added_monthly(before, project, resource, added));
    }
    let entries = [
        ("added_nanos_per_hour", hour.0.to_string()),
        ("added_nanos_per_month", month.0.to_string()),
        ("currency", before.prices.currency.clone()),
    ];
    entries.map(|(key, value)| (key.to_owned(), value)).into()
}
