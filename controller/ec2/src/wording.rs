//! Puts EC2's ids into the API's messages, in place of generated names and of Nube's ids.

use nube_proto::v1;

use crate::call::Call;
use crate::id::{GROUP, INSTANCE, KINDS, SUBNET, VOLUME};

/// The most names that are replaced in one message. A refusal names few resources.
const LOOKUPS_MAX: usize = 8;

/// Looks up a resource's id. A failure gives `None`: the message is still useful with the name.
async fn id_of(call: &Call<'_>, name: &str, is_group: bool) -> Option<String> {
    // A generated name shows its kind. `vm-` starts that of an instance, or with a dot that of one
    // of its volumes. Other names start with the prefix of their kind's ids.
    let kind = match name.starts_with("vm-") {
        _ if is_group => &GROUP,
        true if name.contains('.') => &VOLUME,
        true => &INSTANCE,
        false => KINDS.iter().find(|kind| name.starts_with(kind.prefix))?,
    };
    if *kind == SUBNET {
        let networks = call
            .read_all(v1::ListNetworksRequest::default())
            .await
            .ok()?;
        return networks
            .into_iter()
            .flat_map(|network| network.subnets)
            .find(|subnet| subnet.name == name)
            .map(|subnet| subnet.id);
    }
    let request = v1::GetLabelsRequest {
        kind: kind.native.to_owned(),
        resource: name.to_owned(),
    };
    Some(kind.ec2_id(&call.read(request).await.ok()?.id))
}

/// Replaces the names and ids that the message has in backticks with EC2's ids.
pub async fn with_ids(call: &Call<'_>, message: &str) -> String {
    let mut parts = Vec::from_iter(message.split('`').map(str::to_owned));
    // Every second part was between backticks.
    for name in parts.iter_mut().skip(1).step_by(2).take(LOOKUPS_MAX) {
        if let Some(id) = crate::id::translated(name) {
            *name = id;
            continue;
        }
        let is_group = message.contains(&format!("security group `{name}`"));
        if let Some(id) = id_of(call, name, is_group).await {
            *name = id;
        }
    }
    parts.join("`")
}
