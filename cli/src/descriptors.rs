//! Lists resource names through the API's protobuf descriptors, so that new resource kinds need no
//! code here.

use nube_client::Link;
use nube_present::json::POOL;
use nube_proto::rpc;
use prost_reflect::prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, MethodDescriptor, Value};
use tonic::{Response, Status};

/// The RPC that lists one resource kind.
#[derive(Debug, Clone)]
pub struct List(MethodDescriptor);

impl List {
    /// `kind` is spelled as the controllers spell it: `ssh_key` or `ssh key`.
    pub fn for_kind(kind: &str) -> Option<Self> {
        let kind = kind.replace(['_', ' '], "").to_lowercase();
        let mut methods = POOL
            .services()
            .flat_map(|service| service.methods().collect::<Vec<_>>());
        let list_method = methods.find(|method| {
            method.name().starts_with("List")
                && listed(method).is_some_and(|(_, element)| element.name().to_lowercase() == kind)
        });
        list_method.map(Self)
    }

    /// The names on the first page, or the ids of resources that have no name.
    pub async fn names(&self, link: Link, page_size: u32) -> Result<Response<Vec<String>>, Status> {
        let Self(method) = self;
        let mut request = DynamicMessage::new(method.input());
        // Short lists are not paginated.
        if method.input().get_field_by_name("page_size").is_some() {
            request.set_field_by_name("page_size", Value::U32(page_size));
        }
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let answer = rpc::send(link, &path, request.encode_to_vec().into()).await?;
        let answer = DynamicMessage::decode(method.output(), answer.into_inner());
        let answer = answer.map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(names(method, &answer)))
    }
}

/// The repeated field of a list response, and its element type.
fn listed(method: &MethodDescriptor) -> Option<(String, MessageDescriptor)> {
    method
        .output()
        .fields()
        .find_map(|field| match field.kind() {
            Kind::Message(element) if field.is_list() => Some((field.name().to_owned(), element)),
            _ => None,
        })
}

fn names(method: &MethodDescriptor, answer: &DynamicMessage) -> Vec<String> {
    let Some((field, element)) = listed(method) else {
        return Vec::new();
    };
    let mut key_field = ["name", "id"].into_iter();
    let key_field = key_field.find(|field| element.get_field_by_name(field).is_some());
    let resources = answer.get_field_by_name(&field);
    let resources = resources
        .as_deref()
        .and_then(Value::as_list)
        .unwrap_or_default();
    let name = |resource: &Value| {
        let name = resource.as_message()?.get_field_by_name(key_field?)?;
        name.as_str().map(str::to_owned)
    };
    resources.iter().filter_map(name).collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn kinds_are_known_by_the_controllers_words() {
        let method = |kind| List::for_kind(kind).map(|list| list.0.name().to_owned());
        assert_eq!(method("ssh key").as_deref(), Some("ListSshKeys"));
        assert_eq!(
            method("instance_type").as_deref(),
            Some("ListInstanceTypes")
        );
        assert_eq!(method("bill line"), None);
    }

    #[test]
    fn things_are_known_by_their_names_and_keys_by_their_ids() {
        let list = |kind, answer| {
            let List(method) = List::for_kind(kind).expect("listed");
            let value: serde_json::Value = serde_json::from_str(answer).expect("json");
            let answer = DynamicMessage::deserialize(method.output(), value).expect("an answer");
            names(&method, &answer)
        };
        let keys = r#"{"access_keys": [{"id": "ak-1"}, {"id": "ak-2"}], "revision": 7}"#;
        assert_eq!(list("access_key", keys), ["ak-1", "ak-2"]);
        assert_eq!(
            list("node", r#"{"nodes": [{"id": "n-1", "name": "a"}]}"#),
            ["a"]
        );
    }
}
