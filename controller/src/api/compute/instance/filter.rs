//! Selects the instances of a list. It works on records, so that only one page is converted.

use std::fmt::{Display, Write};
use std::net::Ipv4Addr;

use nube_proto::v1;
use nube_state::{Instance, InstanceState};
use nube_types::label;
use tonic::Status;

use crate::wire::{convert, status};

const SEARCH_BYTES_MAX: usize = 255;

/// Returns a test for whether an instance has the requested state, labels and search text.
pub fn predicate(
    request: &v1::ListInstancesRequest,
) -> Result<impl FnMut(&Instance) -> bool, Status> {
    let state = v1::InstanceState::try_from(request.state);
    let state = state.map_err(|_| status::invalid("state", "a known state"))?;
    if request.search.len() > SEARCH_BYTES_MAX || request.search.contains(char::is_control) {
        let rule = format!("at most {SEARCH_BYTES_MAX} bytes, without control characters");
        return Err(status::invalid("search", rule));
    }
    let search = request.search.to_ascii_lowercase();
    // One buffer serves all instances.
    let mut text = String::new();
    let mut matches_search = move |value: &dyn Display| {
        text.clear();
        let is_written = write!(text, "{value}").is_ok();
        text.make_ascii_lowercase();
        is_written && text.contains(&search)
    };
    // Formatting takes most of the time, and is skipped where the text cannot match.
    let search_has_only = |allowed: fn(char) -> bool| request.search.chars().all(allowed);
    let may_be_id =
        search_has_only(|character| character.is_ascii_hexdigit() || "iI-".contains(character));
    let may_be_address =
        search_has_only(|character| character.is_ascii_digit() || character == '.');
    Ok(move |instance: &Instance| {
        let has_state = match state {
            v1::InstanceState::Unspecified => {
                request.include_deleted || instance.state != InstanceState::Deleted
            }
            state => convert::instance_state(instance.state) == state,
        };
        if !has_state || !label::matches(&instance.labels, &request.labels) {
            return false;
        }
        matches_search(&instance.name)
            || (may_be_id && matches_search(&instance.id))
            || (may_be_address && matches_search(&Ipv4Addr::from(instance.address)))
    })
}

#[cfg(test)]
mod test {
    use nube_types::InstanceId;

    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK, name};

    fn request(search: &str, state: v1::InstanceState) -> v1::ListInstancesRequest {
        v1::ListInstancesRequest {
            search: search.to_owned(),
            state: state.into(),
            ..Default::default()
        }
    }

    fn sample(state: InstanceState) -> Instance {
        let mut cluster = ClusterFixture::new();
        let id = cluster.launch("web", 1, NETWORK, &[]);
        Instance {
            id: InstanceId(0x00c0_ffee),
            name: name("web-7"),
            address: Ipv4Addr::new(10, 0, 3, 25).to_bits(),
            state,
            ..cluster.state.instances.get(&id).expect("launched").clone()
        }
    }

    #[test]
    fn the_search_covers_name_id_and_address_in_any_letter_case() {
        let instance = sample(InstanceState::Running);
        let finds = |search| {
            let request = request(search, v1::InstanceState::Unspecified);
            predicate(&request).expect("valid")(&instance)
        };
        for search in ["", "EB-7", "C0ffee", "I-0000000000c0ffee", "0.3.25"] {
            assert!(finds(search), "{search}");
        }
        for search in ["db", "c0fffe", "10.0.4", "é"] {
            assert!(!finds(search), "{search}");
        }
    }

    #[test]
    fn deleted_instances_are_listed_only_on_request() {
        use v1::InstanceState::{Deleted, Running, Unspecified};
        let instance = sample(InstanceState::Deleted);
        for (state, is_listed) in [(Unspecified, false), (Running, false), (Deleted, true)] {
            let request = request("", state);
            assert_eq!(predicate(&request).expect("valid")(&instance), is_listed);
        }
    }
}
