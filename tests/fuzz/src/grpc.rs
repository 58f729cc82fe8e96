//! Fuzzes the decoding of every API message, and the conversions of untrusted messages.

use std::fmt::Debug;

use nube_proto::agent::v1 as agent;
use nube_proto::peer::v1 as peer;
use nube_proto::v1;
use prost::{Message, Name};

/// If the bytes decode as `M`, the message must survive an encode and decode.
fn round_trip<M: Message + Name + Default + PartialEq + Debug>(bytes: &[u8]) {
    if let Ok(message) = M::decode(bytes) {
        let again = M::decode(message.encode_to_vec().as_slice());
        assert_eq!(again.as_ref(), Ok(&message), "{}", M::full_name());
    }
}

macro_rules! targets {
    ($($message:ty,)+) => {
        /// Every message type by full name.
        pub const MESSAGES: &[(fn() -> String, crate::Target)] =
            &[$((<$message as Name>::full_name, round_trip::<$message>)),+];
    };
}

nube_proto::messages!(targets);

/// The first byte selects the message type. The rest is decoded as that type, and also passed to
/// the conversions for agent and peer messages.
pub fn message(bytes: &[u8]) {
    let Some((first, rest)) = bytes.split_first() else {
        return;
    };
    let chosen = usize::from(*first) % MESSAGES.len();
    MESSAGES[chosen].1(rest);
    convert(rest);
}

fn convert(bytes: &[u8]) {
    use nube_controller::agents::facts;
    use nube_types::NodeId;
    if let Ok(hello) = agent::Hello::decode(bytes) {
        let node = hello.node_id.parse().unwrap_or(NodeId(1));
        if let Ok(facts) = facts::node(node, &hello) {
            assert_eq!(facts.id, node);
            let said = [
                &facts.boot_id,
                &facts.kernel_version,
                &facts.accelerator_reason,
            ];
            assert!(!said.iter().any(|text| text.chars().any(char::is_control)));
        }
    }
    if let Ok(report) = agent::Report::decode(bytes)
        && let Ok(command) = facts::report(NodeId(1), &report, nube_state::cluster::version::MAX)
    {
        assert!(command.observed.len() <= report.instances.len());
    }
    if let Ok(desired) = agent::Desired::decode(bytes) {
        for desired in desired.instances {
            let _ = nube_agent::reconciler::convert::desired_instance(desired);
        }
    }
    if let Ok(labels) = v1::SetNodeLabelsRequest::decode(bytes) {
        let _ = nube_controller::wire::field::labels("labels", &labels.labels);
    }
    if let Ok(frame) = peer::PeerMessages::decode(bytes) {
        nube_consensus::probe::peer_bytes(&frame.hello);
        for message in frame.messages {
            nube_consensus::probe::peer_bytes(&message);
        }
    }
}

/// A backup file.
pub fn backup(bytes: &[u8]) {
    if let Ok((header, data)) = nube_proto::backup::read(bytes) {
        assert_eq!(header.size_bytes, data.len() as u64);
        crate::log::snapshot(&data);
    }
}
