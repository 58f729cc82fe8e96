//! `inventory`: the project's instances in the JSON format of Ansible's inventory scripts.

use std::collections::BTreeMap;

use clap::Args;
use nube_client::error::Result;
use nube_present::text::kind_word;
use nube_proto::v1::{Instance, InstanceKind, InstanceState};
use serde_json::{Value, json};

use super::config::parse_domain;
use crate::args::Filter;
use crate::commands::App;
use crate::commands::compute::instance;

/// Print the running instances as an Ansible inventory, grouped by label.
///
/// The label team=web gives the group team_web. `cloudctl ssh-config` writes a script for
/// `ansible -i` that runs this command.
#[derive(Debug, Args)]
pub struct Inventory {
    #[command(flatten)]
    pub filter: Filter,
    /// As for `ssh-config`.
    #[arg(long, value_name = "SUFFIX", default_value = "nube", value_parser = parse_domain)]
    pub domain: String,
    /// Print everything, which is the default. Ansible passes this.
    #[arg(long)]
    pub list: bool,
    /// Print only the variables of this instance.
    #[arg(long, value_name = "NAME", conflicts_with = "list")]
    pub host: Option<String>,
}

pub async fn run(app: &App, args: Inventory) -> Result<()> {
    let response = instance::list_all(&app.client()?, args.filter.labels(), false).await?;
    let mut answer = inventory(&response.instances, &args.domain);
    if let Some(host) = args.host {
        answer = answer["_meta"]["hostvars"]
            .get(&host)
            .cloned()
            .unwrap_or(json!({}));
    }
    app.output.value(&answer, |_| format!("{answer:#}"))
}

/// Returns the group for a label. Ansible's group names must be identifiers.
fn group(key: &str, value: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    let name: String = format!("{key}_{value}").chars().map(plain).collect();
    match name.starts_with(|c: char| c.is_ascii_alphabetic()) {
        true => name,
        false => format!("label_{name}"),
    }
}

/// Without the marker, Ansible would evaluate the text as a template.
fn literal(text: &str) -> Value {
    json!({ "__ansible_unsafe": text })
}

/// Ansible takes an object with a key such as `__ansible_vault` for one of its own types.
fn plain_key(key: &str) -> String {
    match key.starts_with("__ansible") {
        true => format!("label{key}"),
        false => key.to_owned(),
    }
}

fn inventory(instances: &[Instance], domain: &str) -> Value {
    let mut groups: BTreeMap<String, Vec<&str>> = [("all".to_owned(), Vec::new())].into();
    let mut variables = BTreeMap::new();
    let has_login = |instance: &&Instance| {
        instance.state() == InstanceState::Running && instance.kind() != InstanceKind::Application
    };
    for instance in instances.iter().filter(has_login) {
        let label_groups = instance.labels.iter().map(|(key, value)| group(key, value));
        for name in label_groups.chain(["all".to_owned()]) {
            groups.entry(name).or_default().push(&instance.name);
        }
        let labels = instance
            .labels
            .iter()
            .map(|(key, value)| (plain_key(key), literal(value)));
        let host_variables = json!({
            "ansible_host": format!("{}.{domain}", instance.name),
            "nube_id": instance.id,
            "nube_kind": kind_word(instance.kind()),
            "nube_type": instance.instance_type,
            "nube_private_ip": instance.private_ip,
            "nube_labels": labels.collect::<BTreeMap<_, _>>(),
        });
        variables.insert(&instance.name, host_variables);
    }
    let mut answer = json!({ "_meta": { "hostvars": variables } });
    for (name, mut hosts) in groups {
        hosts.sort_unstable();
        hosts.dedup();
        answer[name] = json!({ "hosts": hosts });
    }
    answer
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::commands::compute::instance::test::sample;

    #[test]
    fn g14_label_keys_mean_nothing_to_ansible() {
        let instance = Instance {
            name: "web".to_owned(),
            state: InstanceState::Running.into(),
            labels: [("__ansible_vault".to_owned(), "x".to_owned())].into(),
            ..Instance::default()
        };
        let labels = &inventory(&[instance], "nube")["_meta"]["hostvars"]["web"]["nube_labels"];
        assert_eq!(*labels, json!({ "label__ansible_vault": literal("x") }));
    }

    #[test]
    fn running_instances_are_grouped_and_labels_stay_text() {
        let mut web = sample("web", InstanceState::Running);
        web.labels.insert("1 st".into(), "{{ 7*7 }}".into());
        web.labels.insert("_meta".into(), String::new());
        let all = inventory(&[web, sample("off", InstanceState::Stopped)], "nube");
        for group in ["all", "team_web", "label_1_st____7_7___", "label__meta_"] {
            assert_eq!(all[group], json!({ "hosts": ["web"] }), "{group}: {all}");
        }
        let web = &all["_meta"]["hostvars"]["web"];
        assert_eq!(web["ansible_host"], "web.nube");
        assert_eq!(web["nube_labels"]["1 st"], literal("{{ 7*7 }}"));
    }
}
