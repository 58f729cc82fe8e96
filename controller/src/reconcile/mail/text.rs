//! The recipients and the wording of each kind of mail.

mod limits;

use nube_billing::invoice::InvoiceNumber;
use nube_present::invoice as document;
use nube_present::text::{amount, minute};
use nube_proto::v1::InvoiceKind;
use nube_state::AccessRole;
use nube_state::State;
use nube_state::billing::account;
use nube_state::cluster::problem::Bulletin;
use nube_state::identity::invitation;
use nube_state::identity::principal;
use nube_state::site::mail::{Mail, Topic};
use nube_state::site::site;
use nube_state::site::webhook::Notice;
use nube_types::{Nanos, PrincipalId, ProjectId};

use super::bulletin;
use crate::auth::token::Token;
use crate::context::Context;
use crate::wire::convert;

const STOPPED: &str =
    "Its servers were stopped. Their disks are kept, and storage is still billed.";

#[derive(Default)]
pub struct Letter {
    pub to: Vec<String>,
    pub subject: String,
    pub body: String,
    /// The attachment's file name and bytes.
    pub pdf: Option<(String, Vec<u8>)>,
}

struct Writer<'a> {
    context: &'a Context,
    state: &'a State,
    project: Option<ProjectId>,
    /// The project's name.
    name: String,
}

/// Returns `None` if there is nothing to say any more. The error is why the mail cannot be sent.
pub async fn write(
    context: &Context,
    state: &State,
    mail: &Mail,
) -> Result<Option<Letter>, String> {
    let project = mail.id.0;
    let site = site::current(state);
    let name = convert::id_or_empty(project.map(|project| account::project_name(state, project)));
    let writer = Writer {
        context,
        state,
        project,
        name: name.clone(),
    };
    let letter = match &mail.topic {
        Topic::Invitation(id) => writer.invitation(*id),
        Topic::Reset(id) => writer.reset(*id),
        Topic::Notice(Notice::Invoice(number)) => writer.invoice(*number, false).await?,
        Topic::Reminder(number) => writer.invoice(*number, true).await?,
        Topic::Notice(Notice::Problems(bulletin)) => writer.problems(bulletin),
        Topic::Notice(Notice::ChildLimit { limit, .. }) => Some(writer.child_limit(*limit)),
        Topic::SecretLeaked => writer.secret_leaked(),
        Topic::ParentLimit => Some(writer.parent_limit()),
        Topic::Ending(ending) => Some(writer.ending(*ending)),
        Topic::Notice(notice) => Some(writer.limit(notice)),
        Topic::LowFunds(funds) => Some(writer.low_funds(*funds)),
        Topic::Suspension(Some(reason)) => Some(writer.notice(
            format!("{name} is suspended"),
            format!("The project {name} was suspended: {reason}\n\n{STOPPED}"),
            "/bill/payment",
        )),
        Topic::Suspension(None) => Some(writer.notice(
            format!("{name} is no longer suspended"),
            format!("You can start the servers of {name} again."),
            "/instances",
        )),
        Topic::BackupFailed(disk, reason) => Some(writer.notice(
            format!("A backup of {disk} has failed"),
            format!(
                "A backup of {disk} in {name} has failed: {reason}\n\nEarlier backups are kept."
            ),
            "/volumes/schedules",
        )),
        Topic::CodesReset(id) => writer.codes_reset(*id),
        Topic::ImageWithdrawn(image) => Some(writer.image_withdrawn(image)),
        Topic::Closed { name, admins } => Some(closed(name, admins)),
        Topic::Credit(change) => writer.credit(*change),
        Topic::Test(to) => Some(letter(
            to,
            format!("Test message from {}", site.title()),
            "The mail server works.".to_owned(),
        )),
    };
    let Some(mut letter) = letter else {
        return Ok(None);
    };
    // A child project may have no address: it has only an access key, or its people have not joined.
    if letter.to.is_empty() && writer.parent().is_some() {
        return Ok(None);
    }
    if letter.to.is_empty() {
        return Err("the project has no billing e-mail address, and no admin with one".to_owned());
    }
    letter.body += &format!("\n\n-- \n{}\n{}\n", site.title(), site.support);
    Ok(Some(letter))
}

fn letter(to: &str, subject: String, body: String) -> Letter {
    Letter {
        to: vec![to.to_owned()],
        subject,
        body,
        pdf: None,
    }
}

fn closed(project: &nube_types::Name, admins: &[String]) -> Letter {
    Letter {
        to: admins.to_vec(),
        subject: format!("{project} is closed"),
        body: format!(
            "The project {project} was deleted with its servers, disks and backups, and nothing \
             more is charged. The accounts of members without another project are closed.\n\n\
             If it has used anything this month, the last invoice comes by mail after the month's end."
        ),
        pdf: None,
    }
}

impl Writer<'_> {
    fn money(&self, nanos: Nanos) -> String {
        format!("{} {}", amount(nanos.0), self.state.prices.currency)
    }

    /// Returns the addresses of the project's admins. For a deleted project they are its last ones.
    /// In a child, which needs no admin of its own, they are those of all members.
    fn admins(&self) -> Vec<String> {
        if self.parent().is_some() {
            return principal::addresses(self.state, self.project, AccessRole::Member);
        }
        let account = self
            .project
            .and_then(|project| self.state.accounts.get(&project));
        let mut admins = principal::admin_addresses(self.state, self.project);
        admins.extend(
            account
                .iter()
                .flat_map(|account| account.last_admins.clone()),
        );
        admins
    }

    fn billing_address(&self) -> Option<String> {
        nube_types::email::parse(
            &account::get_or_default(self.state, self.project?)
                .buyer?
                .email,
        )
        .ok()
    }

    /// Writes to the admins, who can act on it. `page` is the console's page on which they do so.
    fn notice(&self, subject: String, mut body: String, page: &str) -> Letter {
        let mut to = self.admins();
        to.extend(self.billing_address().filter(|_| to.is_empty()));
        let exists = self
            .project
            .is_some_and(|id| self.state.projects.get(&id).is_some());
        if let Some(url) = self.context.site_url(self.state).filter(|_| exists) {
            body += &format!("\n\n{url}/p/{}{page}", self.name);
        }
        Letter {
            to,
            subject,
            body,
            pdf: None,
        }
    }

    /// Writes about the problems of a project or of the cluster. Returns `None` for a project without
    /// an address, because the operator could do nothing about that failure.
    fn problems(&self, bulletin: &Bulletin) -> Option<Letter> {
        let body = bulletin::body(bulletin);
        if self.project.is_some() {
            let letter = self.notice(bulletin::subject(&self.name, bulletin), body, "/instances");
            return Some(letter).filter(|letter| !letter.to.is_empty());
        }
        let site = site::current(self.state);
        let mut to = self.admins();
        if to.is_empty() {
            // An operator who only uses a certificate has no address. The site's support address
            // gets the mail then, or else its sender.
            let sender = site.mail.as_ref().map(|server| server.from.clone());
            to.extend(nube_types::email::parse(&site.support).ok().or(sender));
        }
        Some(Letter {
            to,
            subject: bulletin::subject(site.title(), bulletin),
            body: format!(
                "{body}\n\n`cloudctl status` lists the problems that the cluster has now."
            ),
            pdf: None,
        })
    }

    fn invitation(&self, id: u64) -> Option<Letter> {
        let invitation = invitation::open(self.state, (self.project, id))?;
        let spec = &invitation.spec;
        let site = site::current(self.state).title();
        let sender = spec
            .sender
            .and_then(|id| self.state.people.get(&id))
            .map(|person| person.email.as_str());
        let sender = sender
            .filter(|email| !email.is_empty())
            .unwrap_or("An administrator");
        let place = self
            .project
            .map_or(String::new(), |_| format!("the project {} at ", self.name));
        let body = format!(
            "{sender} invites you to {place}{site}, with the role {}. Open this link to accept:\n\n{}\n\n\
             It works once, until {}. If you did not expect it, ignore this message.",
            spec.role.word(),
            self.context.link(self.state, Token::Invitation(spec.key)),
            minute(invitation.expires_at.0)
        );
        Some(letter(
            &spec.email,
            format!("Your invitation to {site}"),
            body,
        ))
    }

    fn reset(&self, id: PrincipalId) -> Option<Letter> {
        let person = self.state.people.get(&id)?;
        let reset = person.open_reset(self.state)?;
        let body = format!(
            "Open this link to choose a new password:\n\n{}\n\nIt works once, until {}, and ends your logins and access keys. If you did not \
             ask for it, ignore this message; your password stays as it is.",
            self.context.link(
                self.state,
                Token::Reset {
                    person: id,
                    link: reset.id
                }
            ),
            minute(reset.expires_at.0)
        );
        Some(letter(
            &person.email,
            format!(
                "Reset your password for {}",
                site::current(self.state).title()
            ),
            body,
        ))
    }

    fn codes_reset(&self, id: PrincipalId) -> Option<Letter> {
        let site = site::current(self.state).title();
        let body = format!(
            "An administrator of {site} has turned off your one-time codes, and ended your logins. \
             Log in with your password, and turn the codes on again.\n\n\
             If you did not ask for this, change your password and tell the administrator."
        );
        let subject = format!("Your one-time codes for {site} were turned off");
        Some(letter(&self.state.people.get(&id)?.email, subject, body))
    }

    /// Writes to everyone with a role in the project or the cluster. Returns `None` without an address.
    fn secret_leaked(&self) -> Option<Letter> {
        let site = site::current(self.state).title();
        let fingerprint = self.context.tls.authorities().now().current.fingerprint();
        let body = format!(
            "A secret of {site} may have been stolen, and was replaced. Your servers keep running.\n\n\
             These have ended, so make new ones:\n\
             - access keys and their AWS credentials\n\
             - logins, one-time codes, and links of invitations\n\
             - SSH keys that {site} has generated; keys that you have imported stay\n\n\
             These still work, but the thief may know them:\n\
             - your password: change it\n\
             - secrets in user-data, and first passwords of Windows: change them\n\
             - the keys of webhooks: delete and create each webhook\n\
             - the SSH host keys of your servers: a clone has a new one\n\
             - the data in servers' backups and snapshots\n\n\
             If `cloudctl` or an AWS tool refuses the server's certificate, log in again or get the CA \
             from the operator. Its SHA-256 fingerprint is {fingerprint}."
        );
        let scope = self.project.map_or(site, |_| &self.name);
        let mut letter = self.notice(
            format!("Renew your credentials for {scope}"),
            body,
            "/instances",
        );
        letter.to.extend(principal::addresses(
            self.state,
            self.project,
            AccessRole::Viewer,
        ));
        letter.to.sort();
        letter.to.dedup();
        Some(letter).filter(|letter| !letter.to.is_empty())
    }

    /// Writes that credit was added or taken back. Returns `None` for a project without an address.
    fn credit(&self, change: Nanos) -> Option<Letter> {
        let name = &self.name;
        let amount = self.money(Nanos(change.0.saturating_abs()));
        let headline = match change.0 > 0 {
            true => format!("{amount} was added to the credit of {name}"),
            false => format!("{amount} was taken back from the credit of {name}"),
        };
        let letter = self.notice(headline.clone(), format!("{headline}."), "/bill/payment");
        Some(letter).filter(|letter| !letter.to.is_empty())
    }

    fn image_withdrawn(&self, image: &nube_types::Name) -> Letter {
        let name = &self.name;
        let body = format!(
            "The owner of the image {image} has deleted it. Servers, volumes or backups of {name} \
             still need it, so its storage is now on the bill of {name}. That ends when you \
             delete or rebuild them:"
        );
        self.notice(
            format!("{name} now pays for the image {image}"),
            body,
            "/bill",
        )
    }

    /// Writes an invoice or its reminder to the billing address, or else to the admins. Returns
    /// `None` for a reminder if nothing is left to pay.
    async fn invoice(
        &self,
        number: InvoiceNumber,
        is_reminder: bool,
    ) -> Result<Option<Letter>, String> {
        let stored = self
            .state
            .invoices
            .get(&number.0)
            .ok_or("it is archived; download it and send it yourself")?;
        let invoice = convert::invoice::issued(self.state, stored);
        let title = document::title(&invoice);
        let due_day = &invoice.due_day;
        let open_amount = format!(
            "{} {}",
            document::rounded(&invoice, invoice.open_nanos()),
            invoice.currency
        );
        let mut body = format!(
            "{title} {number} for {} in {} is attached. ",
            self.name, invoice.month
        );
        body += &match (is_reminder, invoice.open_nanos()) {
            (true, 0) => return Ok(None),
            _ if invoice.kind() == InvoiceKind::CreditNote => {
                format!("It credits invoice {}.", invoice.corrects)
            }
            (false, 0) => "There is nothing to pay.".to_owned(),
            (false, _) => format!("Please pay {open_amount} by {due_day}.\n"),
            (true, _) => {
                format!(
                    "{open_amount} was due on {due_day}. If you have paid since, ignore this message.\n"
                )
            }
        };
        let details = [
            ("Payment", &invoice.payment_terms),
            ("IBAN", &invoice.iban),
            ("Reference", &invoice.number),
        ];
        for (label, value) in details
            .iter()
            .filter(|(_, value)| !value.is_empty() && invoice.open_nanos() > 0)
        {
            body += &format!("\n{label}: {value}");
        }
        let subject = match is_reminder {
            true => format!("Reminder: invoice {number} is overdue"),
            false => format!(
                "{title} {number} from {}",
                site::current(self.state).title()
            ),
        };
        let mut letter = self.notice(subject, body, &format!("/bill/invoices/{number}"));
        letter.to = self
            .billing_address()
            .map_or(letter.to, |address| vec![address]);
        let pdf = nube_report::invoice::pdf(invoice, None)
            .await
            .map_err(|error| error.render())?;
        letter.pdf = Some((format!("{number}.pdf"), pdf));
        Ok(Some(letter))
    }
}
