//! The site service.

pub(crate) mod settings;

use nube_proto::rpc::Mutation;
use nube_proto::v1;
use nube_proto::v1::site_service_server::SiteService;
use nube_state::site::mail::{ChangeMail, MailId};
use nube_state::{Command, Kind, State};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::context::SharedContext;
use crate::wire::convert::site as convert;
use crate::wire::{Reply, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

fn mail_id(text: &str) -> Result<MailId, Status> {
    text.trim()
        .parse()
        .map_err(|()| status::not_found(Kind::Mail, text))
}

impl Service {
    async fn change_mail<T: Mutation + Sync, R: Default>(
        &self,
        request: Request<T>,
        to_change: fn(&T) -> Result<ChangeMail, Status>,
    ) -> Reply<R> {
        let (permit, change) = mutate::take(request)?;
        let command = Command::ChangeMail(to_change(&change)?);
        mutate(&self.context, &change, &permit, |_| Ok(command.clone())).await?;
        Ok(Response::new(R::default()))
    }
}

#[tonic::async_trait]
impl SiteService for Service {
    async fn get_site_profile(
        &self,
        request: Request<v1::GetSiteProfileRequest>,
    ) -> Reply<v1::SiteProfile> {
        Ok(Response::new(convert::profile(
            &self.context.views.now(),
            request.get_ref().with_logo,
        )))
    }

    async fn get_site(&self, _: Request<v1::GetSiteRequest>) -> Reply<v1::Site> {
        Ok(Response::new(convert::site(&*self.context.read().await?)))
    }

    async fn update_site(&self, mut request: Request<v1::UpdateSiteRequest>) -> Reply<v1::Site> {
        let original = request.get_ref().clone();
        // The log keeps a hash of the request, from which a weak secret could be guessed.
        let v1::UpdateSiteRequest { mail, provider, .. } = request.get_mut();
        let passwords = mail.iter_mut().map(|server| &mut server.password);
        let client_secrets = provider
            .iter_mut()
            .map(|provider| &mut provider.client_secret);
        for secret in passwords.chain(client_secrets) {
            *secret = self.context.secret().digest("request", secret);
        }
        let (permit, change) = mutate::take(request)?;
        // An omitted secret keeps its stored value, which must not come from a stale view.
        self.context.read().await?;
        let update = |state: &State| {
            settings::validate(&self.context.secret(), state, &original).map(Command::UpdateSite)
        };
        let done = mutate(&self.context, &change, &permit, update).await?;
        Ok(Response::new(convert::site(&done.state)))
    }

    async fn list_mail(
        &self,
        request: Request<v1::ListMailRequest>,
    ) -> Reply<v1::ListMailResponse> {
        let state = self.context.read().await?;
        page::list(
            request.get_ref(),
            &state,
            state.mail.iter(),
            |mail| mail.id,
            |mail| convert::mail(&state, mail),
        )
    }

    async fn test_mail(
        &self,
        request: Request<v1::TestMailRequest>,
    ) -> Reply<v1::TestMailResponse> {
        self.change_mail(request, |message| {
            field::email("email", &message.email).map(ChangeMail::Test)
        })
        .await
    }

    async fn retry_mail(
        &self,
        request: Request<v1::RetryMailRequest>,
    ) -> Reply<v1::RetryMailResponse> {
        self.change_mail(request, |message| {
            mail_id(&message.mail).map(ChangeMail::Retry)
        })
        .await
    }

    async fn discard_mail(
        &self,
        request: Request<v1::DiscardMailRequest>,
    ) -> Reply<v1::DiscardMailResponse> {
        self.change_mail(request, |message| {
            mail_id(&message.mail).map(ChangeMail::Discard)
        })
        .await
    }
}
