//! The `load-balancer` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::UpdateLoadBalancerRequest;
use nube_proto::v1::{
    CreateLoadBalancerRequest, DeleteLoadBalancerRequest, GetLoadBalancerRequest, HealthCheck,
    ListLoadBalancersRequest, LoadBalancer, SetTargetDrainingRequest,
};

use self::args::Options;
use self::args::Update;
use self::args::{Create, LoadBalancer as Verb, Target};
use crate::commands::App;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let balancer = match verb {
        Verb::Create(args) => {
            let request = request(&client, args);
            client.call("create load balancer", request).await?
        }
        Verb::Update(args) => {
            client
                .call("update load balancer", update_request(&client, args))
                .await?
        }
        Verb::List(filter) => {
            let request = ListLoadBalancersRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list load balancers", request).await?;
            return app.output.list(&response, &response.load_balancers);
        }
        Verb::Show { load_balancer } => {
            let request = GetLoadBalancerRequest { load_balancer };
            client.call("show load balancer", request).await?
        }
        Verb::Drain(target) => drain(&client, target, true).await?,
        Verb::Undrain(target) => drain(&client, target, false).await?,
        Verb::Delete { load_balancer } => {
            let text = format!("deleted load balancer {load_balancer}");
            let request = DeleteLoadBalancerRequest {
                request_id: client.request_id(),
                load_balancer,
            };
            let done = client.call("delete load balancer", request).await?;
            return app.output.line(&done, &text);
        }
    };
    app.output.details(&balancer)
}

fn request(client: &Client, args: Create) -> CreateLoadBalancerRequest {
    CreateLoadBalancerRequest {
        request_id: client.request_id(),
        name: args.name,
        network: args.network.unwrap_or_default(),
        listeners: args.listeners,
        target_labels: args.target_labels.into_iter().flatten().collect(),
        health_check: Some(health_check(&args.options)),
        elastic_address: args.address.unwrap_or_default(),
        security_groups: named_groups(&args.options),
        health_statuses: args.options.health_status.unwrap_or_default(),
        health_path: args.options.health_path.unwrap_or_default(),
        keep_client_address: args.options.keep_client_address.unwrap_or_default(),
        apply_security_groups: args.options.apply_security_groups.unwrap_or_default(),
        ..Default::default()
    }
}

fn update_request(client: &Client, args: Update) -> UpdateLoadBalancerRequest {
    UpdateLoadBalancerRequest {
        request_id: client.request_id(),
        load_balancer: args.load_balancer,
        listeners: args.listeners,
        target_labels: args.target_labels.into_iter().flatten().collect(),
        health_check: Some(health_check(&args.options)),
        elastic_address: args.address,
        security_groups: named_groups(&args.options),
        remove_security_groups: !args.options.security_groups.is_empty(),
        health_statuses: args.options.health_status,
        health_path: args.options.health_path,
        keep_client_address: args.options.keep_client_address,
        apply_security_groups: args.options.apply_security_groups,
        ..Default::default()
    }
}

/// Leaves out the empty name, with which `--security-group ''` asks for no groups.
fn named_groups(options: &Options) -> Vec<String> {
    options
        .security_groups
        .iter()
        .filter(|group| !group.is_empty())
        .cloned()
        .collect()
}

fn health_check(options: &Options) -> HealthCheck {
    HealthCheck {
        port: options.health_port.unwrap_or_default(),
        interval_seconds: options.health_interval.unwrap_or_default(),
        threshold: options.health_threshold.unwrap_or_default(),
        timeout_seconds: options.health_timeout.unwrap_or_default(),
        unhealthy_threshold: options.unhealthy_threshold.unwrap_or_default(),
    }
}

async fn drain(client: &Client, target: Target, draining: bool) -> Result<LoadBalancer> {
    let request = SetTargetDrainingRequest {
        request_id: client.request_id(),
        load_balancer: target.load_balancer,
        instance: target.instance,
        draining,
    };
    client.call("drain target", request).await
}

#[cfg(test)]
mod test {
    use nube_proto::v1::Listener;

    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};

    #[test]
    fn load_balancers_are_golden() {
        let target = |name: &str, state: &str, reason: &str| nube_proto::v1::Target {
            instance_id: "i-0000000000000001".into(),
            instance_name: name.into(),
            private_ip: "10.0.0.4".into(),
            state: state.into(),
            reason: reason.into(),
        };
        let one = LoadBalancer {
            id: "lb-0000000000000007".into(),
            name: "front".into(),
            network_id: "net-0000000000000001".into(),
            private_ip: "10.0.0.9".into(),
            elastic_address: "198.18.7.5".into(),
            listeners: vec![Listener {
                protocol: "tcp".into(),
                port: 80,
                target_port: 8080,
            }],
            target_labels: [("app".to_owned(), "web".to_owned())].into(),
            health_check: Some(HealthCheck {
                port: 8080,
                interval_seconds: 1,
                threshold: 2,
                ..Default::default()
            }),
            targets: vec![
                target("web-1", "healthy", ""),
                target("web-2", "unhealthy", "connection refused"),
            ],
            created_at_ms: 1_790_000_000_000,
            ..LoadBalancer::default()
        };
        let text = list(Style::default(), std::slice::from_ref(&one)) + "\n";
        crate::golden::check_narrow("load_balancer", &(text + &details(&one)));
    }
}
