//! The `site` commands.

use std::path::PathBuf;

use clap::Subcommand;
use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::{GetSiteRequest, IdentityProvider, MailServer, UpdateSiteRequest};

use crate::commands::App;
use crate::files;

#[derive(Debug, Subcommand)]
pub enum Site {
    /// Show the settings, the certificate and their problems.
    Show,
    /// Change the service's name, logo, address, certificate or heartbeat.
    #[command(arg_required_else_help = true)]
    #[command(after_help = "Example: cloudctl site set --url cloud.example.com --acme letsencrypt")]
    Set {
        /// Shown in the console and in mail.
        #[arg(long)]
        name: Option<String>,
        /// An e-mail address, a URL or a phone number.
        #[arg(long, value_name = "CONTACT")]
        support: Option<String>,
        /// A PNG file of at most 64 KiB.
        #[arg(long, value_name = "FILE")]
        logo: Option<PathBuf>,
        /// Remove the logo.
        #[arg(long, conflicts_with = "logo")]
        no_logo: bool,
        /// The console's public address. Links use it.
        #[arg(long)]
        url: Option<String>,
        /// `letsencrypt` or an ACME directory's URL, whose terms you accept; '' turns it off.
        #[arg(long, value_name = "DIRECTORY")]
        acme: Option<String>,
        /// The key id of an external account binding, if the authority requires one.
        #[arg(long, value_name = "ID", requires_all = ["acme", "acme_hmac_file"])]
        acme_key_id: Option<String>,
        /// A file with that binding's HMAC key; `-` reads standard input.
        #[arg(long, value_name = "FILE", requires = "acme_key_id")]
        acme_hmac_file: Option<PathBuf>,
        /// A URL that the leader calls every minute, so that a heartbeat service can tell you when the
        /// cluster has no leader; '' turns it off.
        #[arg(long, value_name = "URL")]
        heartbeat: Option<String>,
    },
    /// Replace the mail server.
    #[command(after_help = "Example: cloudctl site mail mail.example.com --from cloud@example.com")]
    Mail {
        /// smtp://HOST with STARTTLS, smtps://HOST, or smtp+plain://HOST; '' turns mail off.
        url: String,
        /// The sender's address.
        #[arg(long, value_name = "ADDRESS")]
        from: Option<String>,
        /// For a server that needs a login.
        #[arg(long)]
        user: Option<String>,
        /// `-` is standard input. Without it, the same server and user keep their password.
        #[arg(long, value_name = "FILE", requires = "user")]
        password_file: Option<PathBuf>,
        /// Send no reminders of overdue invoices.
        #[arg(long)]
        no_reminders: bool,
    },
    /// Replace the OpenID Connect provider.
    Oidc {
        /// Its https URL; '' removes it, which locks its people out.
        issuer: String,
        /// Of the client that you registered there.
        #[arg(long, value_name = "ID")]
        client_id: Option<String>,
        /// `-` is standard input. Without it, the same issuer and client keep their secret.
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// GROUP=PROJECT:ROLE, or GROUP=ROLE for the cluster; repeat for several.
        #[arg(long = "role", value_name = "MAPPING")]
        roles: Vec<String>,
        /// The claim that lists a person's groups.
        #[arg(long, value_name = "NAME", default_value = "groups")]
        groups_claim: String,
        /// How often each person is checked with the provider, 5 to 300.
        #[arg(long, value_name = "N", default_value_t = 300)]
        check_seconds: u32,
    },
}

/// Returns the file's trimmed text, or an empty string without a file.
fn read_secret(file: Option<PathBuf>) -> Result<String> {
    let text = file.map(|path| files::read_text(&path)).transpose()?;
    Ok(text.unwrap_or_default().trim().to_owned())
}

pub async fn run(app: &App, client: &Client, verb: Site) -> Result<()> {
    let mut request = UpdateSiteRequest {
        request_id: client.request_id(),
        ..Default::default()
    };
    match verb {
        Site::Show => {
            return app
                .output
                .details(&client.call("show site", GetSiteRequest {}).await?);
        }
        Site::Set {
            name,
            support,
            logo,
            no_logo,
            url,
            acme,
            acme_key_id,
            acme_hmac_file,
            heartbeat,
        } => {
            request.acme_key_id = acme_key_id.unwrap_or_default();
            request.acme_hmac_key = read_secret(acme_hmac_file)?;
            let logo = logo.map(|path| files::read_argument(&path)).transpose()?;
            request.logo = logo.or(no_logo.then(Vec::new)).map(Into::into);
            request.name = name;
            request.support = support;
            request.url = url;
            request.acme = acme;
            request.heartbeat_url = heartbeat;
        }
        Site::Mail {
            url,
            from,
            user,
            password_file,
            no_reminders,
        } => {
            request.mail = Some(MailServer {
                url,
                from: from.unwrap_or_default(),
                user: user.unwrap_or_default(),
                password: read_secret(password_file)?,
                no_reminders,
            });
        }
        Site::Oidc {
            issuer,
            client_id,
            secret_file,
            roles,
            groups_claim,
            check_seconds,
        } => {
            request.provider = Some(IdentityProvider {
                issuer,
                client_id: client_id.unwrap_or_default(),
                client_secret: read_secret(secret_file)?,
                groups_claim,
                roles,
                check_seconds,
                redirect_uri: String::new(),
            });
        }
    }
    app.output
        .details(&client.call("change site", request).await?)
}
