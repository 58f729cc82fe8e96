//! Reservations: the instances that were launched together, in the order of their launch.

use nube_proto::v1;

use crate::id::digits;
use crate::xml::{EMPTY, Xml};

/// The label with the digits of an instance's reservation.
pub const LABEL: &str = "aws:reservation";

/// Returns the id of the instance's reservation. An instance without the label has one of its own.
pub fn id(instance: &v1::Instance) -> String {
    format!(
        "r-{}",
        instance
            .labels
            .get(LABEL)
            .map_or(digits(&instance.id), String::as_str)
    )
}

/// Returns the instance's position in its launch, from 0. Instances are named `vm-DIGITS-1` and so on.
pub fn launch_index(instance: &v1::Instance) -> u32 {
    let name = instance
        .name
        .strip_prefix("vm-")
        .filter(|_| instance.labels.contains_key(LABEL));
    let number = name.and_then(|name| name.split_once('-')?.1.parse::<u32>().ok());
    number.unwrap_or_default().saturating_sub(1)
}

/// Returns a text that sorts instances by their launch, and within one by their position.
pub fn order(instance: &v1::Instance) -> String {
    format!(
        "{:020} {} {:010} ",
        instance.created_at_ms,
        id(instance),
        launch_index(instance)
    )
}

/// Joins the descriptions of instances into those of their reservations, and keeps their order.
pub fn join(instances: Vec<Xml>) -> Vec<Xml> {
    let is_same = |one: &Xml, next: &Xml| one.get("_reservation") == next.get("_reservation");
    let show = |launched: &[Xml]| {
        let field = |name| launched.first().map(|first| first.get(name).clone());
        xml! {
            reservationId: field("_reservation"), ownerId: field("_owner"), groupSet: EMPTY,
            instancesSet: Xml::List(launched.to_vec()),
        }
    };
    instances.chunk_by(is_same).map(show).collect()
}
