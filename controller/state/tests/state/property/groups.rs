//! Random commands about a scaling group. Its members get the ids that the other strategies use.

use nube_state::Command;
use nube_types::{ImageId, LoadBalancerId, TimestampMs};
use proptest::prelude::*;

use super::{INSTANCES, NODES};
use crate::fixture::groups;

fn create() -> impl Strategy<Value = Command> {
    let balancer = prop::option::weighted(0.4, Just(LoadBalancerId(60)));
    (0..5_u32, balancer, 0..3_u32).prop_map(|(size, balancer, warmup_s)| {
        groups::create(size, |group| {
            (group.load_balancer, group.policy.warmup_s) = (balancer, Some(warmup_s));
        })
    })
}

fn update() -> impl Strategy<Value = Command> {
    let number = || prop::option::weighted(0.4, prop_oneof![9 => 0..5_u32, 1 => any::<u32>()]);
    let image = prop::option::weighted(0.3, (1..3_u64).prop_map(ImageId));
    (number(), number(), number(), image).prop_map(|(desired, min, max, image)| {
        groups::update(|update| {
            (update.desired, update.image) = (desired, image);
            (update.policy.min, update.policy.max) = (min, max);
        })
    })
}

fn step() -> impl Strategy<Value = Command> {
    let candidates = prop::collection::vec((INSTANCES, NODES), 0..4);
    let parts = (candidates, prop::bool::weighted(0.2), any::<bool>());
    parts.prop_map(|(candidates, is_other, is_full)| {
        let mut template = groups::template();
        template.image.0 += u64::from(is_other);
        groups::step(&template, &candidates, is_full)
    })
}

/// Time zero becomes the time of the latest creation (see `history`).
fn autoscale() -> impl Strategy<Value = Command> {
    (0..12_u32).prop_map(|size| groups::autoscale(TimestampMs(0), size))
}

pub fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        1 => create(),
        2 => update(),
        6 => step(),
        1 => autoscale(),
        1 => Just(groups::delete()),
    ]
}

/// Commands that seldom follow each other by chance.
pub fn sequence() -> impl Strategy<Value = Vec<Command>> {
    (create(), autoscale(), step(), step()).prop_map(|(a, b, c, d)| vec![a, b, c, d])
}
