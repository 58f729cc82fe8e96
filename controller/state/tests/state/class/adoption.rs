//! A student's server that has moved to [`SPARE`] since the cluster's backup.

use nube_state::command::AdoptInstance;
use nube_state::compute::instance::sleep::Request;
use nube_state::storage::backup::Origin;
use nube_state::{Command, DesiredState};
use nube_types::PlacementEpoch;

use super::{HOUR_MS, set_hours, term};
use crate::fixture::IMAGE;
use crate::storage::restore::cloud::Cloud;
use crate::storage::restore::{SPARE, VM, loss};

const DISK: Origin = Origin::Instance(VM);

fn adopt(cloud: &Cloud, is_running: bool) -> Command {
    Command::AdoptInstance(Box::new(AdoptInstance {
        node: SPARE,
        id: VM,
        epoch: PlacementEpoch(2),
        image: IMAGE,
        disk: cloud.instance(VM).disk,
        is_running,
        volumes: Vec::new(),
        new: None,
    }))
}

#[test]
fn a_guest_that_is_adopted_between_lessons_is_put_to_sleep() {
    for is_running in [true, false] {
        let mut cloud = term();
        cloud.done(set_hours(false, HOUR_MS));
        cloud.report_sleep(true);
        loss::report(&mut cloud, DISK, false);
        cloud.done(adopt(&cloud, is_running));
        cloud.lead(1_000);

        let server = cloud.instance(VM);
        assert_eq!(server.desired == DesiredState::Running, is_running);
        assert_eq!(server.is_held_asleep(), is_running);
        let sleep = server.sleep.as_ref().expect("it has slept");
        let is_asked = sleep.pending.is_some() && sleep.request == Request::SleepUntilWoken;
        assert_eq!(is_asked, is_running);
        assert!(!server.is_metered(cloud.state()));
    }
}
