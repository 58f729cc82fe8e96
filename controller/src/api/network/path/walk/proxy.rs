//! The stages of a request for a published name.

use std::net::IpAddr;

use nube_state::network::proxy;
use nube_state::network::published_name::{PublishedName, claim};
use nube_state::network::security_group::Protocol;

use super::super::rules::Other;
use super::{Step, Walk};

const STAGE: &str = "published name";

impl Walk<'_> {
    pub(super) fn published(&mut self, source: Option<IpAddr>, published: &PublishedName) -> Step {
        let name = &published.name;
        let Some((settings, claim)) =
            proxy::settings(self.state).zip(claim::find(self.state, name))
        else {
            return self.block(STAGE, "there is no proxy", "ask the operator");
        };
        if self.packet.protocol != Protocol::Tcp
            || settings.ports().all(|port| port != self.packet.port)
        {
            let ports = Vec::from_iter(settings.ports().map(|port| port.to_string())).join(" and ");
            let detail = format!("the proxy listens only on tcp {ports}");
            return self.block(
                STAGE,
                detail,
                "a name carries only HTTP; see `cloudctl expose`",
            );
        }
        self.edge(STAGE, Some(settings.edge))?;
        let lacks_certificate =
            self.packet.port == settings.https_port && claim.served_certificate(settings).is_none();
        if claim.is_suspended || lacks_certificate {
            let detail = if claim.is_suspended {
                "is suspended"
            } else {
                "has no certificate"
            };
            return self.block(
                STAGE,
                format!("{name} {detail}"),
                "`cloudctl publish` says why",
            );
        }
        self.pass(STAGE, format!("{name} leads to port {}", published.port));
        self.packet = self.packet.to_port(published.port);
        self.deliver_filtered(published.target, &Other::internet(source), true)
    }
}
