//! Converts the site and its mail, without their secrets.

use nube_proto::v1;
use nube_state::State;
use nube_state::billing::account;
use nube_state::site::mail::{Mail, Topic};
use nube_state::site::site::{self, Provider};
use nube_state::site::webhook::Notice;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::id_or_empty;

pub fn profile(state: &State, with_logo: bool) -> v1::SiteProfile {
    let site = site::current(state);
    let logo = site.logo.as_ref();
    v1::SiteProfile {
        name: site.title().to_owned(),
        support: site.support.clone(),
        logo_etag: id_or_empty(logo.map(|(etag, _)| *etag)),
        logo: logo
            .filter(|_| with_logo)
            .map(|(_, bytes)| bytes.to_vec().into())
            .unwrap_or_default(),
        has_mail: site.mail.is_some(),
        has_provider: site.provider.is_some(),
    }
}

/// The first and the last second of the certificate from ACME.
fn validity(state: &State) -> Option<[u64; 2]> {
    let (chain, _) = site::certificate(state)?.issued.as_ref()?;
    let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&leaf).ok()?;
    let validity = certificate.validity().clone();
    Some([validity.not_before, validity.not_after].map(|time| time.timestamp().unsigned_abs()))
}

/// Returns the second at which a third of the certificate's life is left.
pub fn renewal_s(state: &State) -> Option<u64> {
    validity(state).map(|[first, last]| last - last.saturating_sub(first) / 3)
}

pub fn redirect_uri(state: &State) -> String {
    format!("{}/login/callback", site::current(state).url)
}

fn provider(state: &State, provider: &Provider) -> v1::IdentityProvider {
    let roles = provider.roles.iter().filter_map(|(group, binding)| {
        Some(match binding.project {
            Some(id) => format!(
                "{group}={}:{}",
                state.projects.get(&id)?.name,
                binding.role.word()
            ),
            None => format!("{group}={}", binding.role.word()),
        })
    });
    v1::IdentityProvider {
        issuer: provider.issuer.clone(),
        client_id: provider.client_id.clone(),
        client_secret: String::new(),
        groups_claim: provider.groups_claim.clone(),
        roles: roles.collect(),
        check_seconds: u32::try_from(provider.check_ms / 1000).unwrap_or(u32::MAX),
        redirect_uri: redirect_uri(state),
    }
}

pub fn site(state: &State) -> v1::Site {
    let site = site::current(state);
    v1::Site {
        profile: Some(profile(state, false)),
        url: site.url.clone(),
        acme: site.acme.clone(),
        heartbeat_host: id_or_empty(site.heartbeat.as_ref().map(|(_, url)| &url.host)),
        heartbeat_paused: site::is_heartbeat_paused(state),
        certificate_expires_at_ms: validity(state).map_or(0, |[_, last]| last.saturating_mul(1000)),
        certificate_problem: id_or_empty(
            site::certificate(state).map(|certificate| &certificate.problem),
        ),
        mail: site.mail.as_ref().map(|server| v1::MailServer {
            url: server.url.clone(),
            from: server.from.clone(),
            user: server.user.clone(),
            password: String::new(),
            no_reminders: !server.reminds,
        }),
        provider: site
            .provider
            .as_ref()
            .map(|settings| provider(state, settings)),
        failing_mail: state
            .mail
            .iter()
            .map(|mail| u32::from(mail.failures > 0))
            .sum(),
    }
}

pub fn mail(state: &State, mail: &Mail) -> v1::Mail {
    let topic = match &mail.topic {
        Topic::Notice(Notice::Invoice(number)) => format!("invoice {number}"),
        Topic::Reminder(number) => format!("reminder of {number}"),
        Topic::Notice(Notice::Problems(_)) => "problems".to_owned(),
        Topic::Notice(_) => "spending limit".to_owned(),
        Topic::LowFunds(_) => "low funds".to_owned(),
        Topic::Invitation(_) => "invitation".to_owned(),
        Topic::Reset(_) => "password reset".to_owned(),
        Topic::Suspension(_) => "suspension".to_owned(),
        Topic::BackupFailed(disk, _) => format!("failed backup of {disk}"),
        Topic::Test(to) => format!("test to {to}"),
        Topic::CodesReset(_) => "reset of one-time codes".to_owned(),
        Topic::ImageWithdrawn(image) => format!("deleted image {image}"),
        Topic::Closed { name, .. } => format!("closure of {name}"),
        Topic::Credit(_) => "change of credit".to_owned(),
        Topic::Ending(_) => "end of a child project".to_owned(),
        Topic::SecretLeaked => "leaked secret".to_owned(),
        Topic::ParentLimit => "limit of the parent project".to_owned(),
    };
    v1::Mail {
        id: mail.id.to_string(),
        topic,
        project_name: id_or_empty(
            mail.id
                .0
                .map(|project| account::project_name(state, project)),
        ),
        created_at_ms: mail.created_at.0,
        failures: mail.failures,
        last_error: mail.last_error.clone(),
        next_attempt_ms: mail.due_at.map_or(0, |at| at.0),
    }
}
