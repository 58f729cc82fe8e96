//! A person's login has exactly that person's roles, and each link and code works once. Each step
//! has its own person, because one source gets only ten attempts for each.

mod accounts;
mod removal;

use std::net::TcpListener;
use std::time::Duration;

use anyhow::{Context, Result};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Cloudctl, Size, shell};
use nube_proto::rpc::{DRY_RUN_ID, DRY_RUN_REASON};
use nube_proto::v1::access_key_service_client::AccessKeyServiceClient;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::login_service_client::LoginServiceClient;
use nube_proto::v1::person_service_client::PersonServiceClient;
use nube_proto::v1::principal_service_client::PrincipalServiceClient;
use nube_proto::v1::site_service_client::SiteServiceClient;
use nube_proto::v1::{self, AccessRole};
use tonic::transport::Channel;
use tonic::{Response, Status};
use tonic_types::StatusExt;

pub const PASSWORD: &str = "seven green herons wade";
const NEW_PASSWORD: &str = "eight grey cranes fly";
const SMTP_USER: &str = "postmaster-of-the-test";
const SMTP_PASSWORD: &str = "nine brown owls sleep";

fn request_id() -> String {
    uuid::Uuid::new_v4().to_string()
}

fn token_of(url: &str) -> Result<String> {
    Ok(url.split_once("token=").context("a link")?.1.to_owned())
}

/// Returns the refusal's reason and message, which must contain `expected`.
#[track_caller]
fn refused<T, E: Into<anyhow::Error>>(answer: Result<T, E>, expected: &str) -> String {
    let Err(error) = answer else {
        panic!("accepted instead of `{expected}`");
    };
    let error: anyhow::Error = error.into();
    let status: Status = error.downcast().expect("a status");
    let reason = status.get_details_error_info().map(|info| info.reason);
    let text = format!("{reason:?}: {}", status.message());
    assert!(text.contains(expected), "{text}");
    text
}

pub struct Site {
    anyone: Api,
    /// This channel has no certificate, so only a request's token counts.
    public: Channel,
    admin: Channel,
}

impl Site {
    pub async fn of(cloud: &Cloud) -> Result<Self> {
        let anyone = Api::outsider(cloud)?;
        let public = anyone.connect(0).await?;
        let admin = Api::operator(cloud)?.connect(0).await?;
        Ok(Self {
            anyone,
            public,
            admin,
        })
    }

    fn logins(&self) -> LoginServiceClient<Channel> {
        LoginServiceClient::new(self.public.clone())
    }

    fn keys(&self) -> AccessKeyServiceClient<Channel> {
        AccessKeyServiceClient::new(self.public.clone())
    }

    fn holder(&self, login: Response<v1::Login>) -> Api {
        self.anyone.clone().with_token(&login.into_inner().token)
    }

    async fn invite(&self, email: &str, project: &str, role: AccessRole) -> Result<String> {
        let asked = v1::InviteRequest {
            request_id: request_id(),
            email: email.into(),
            role: role.into(),
            ..Default::default()
        };
        let request = self.anyone.clone().in_project(project).request(asked)?;
        let mut people = PersonServiceClient::new(self.admin.clone());
        token_of(&people.invite(request).await?.into_inner().url)
    }

    async fn accept(&self, link: &str, password: &str, code: &str) -> Result<Api> {
        let asked = v1::AcceptLinkRequest {
            token: link.into(),
            password: password.into(),
            code: code.into(),
            ..Default::default()
        };
        Ok(self.holder(self.logins().accept_link(asked).await?))
    }

    pub async fn join(&self, email: &str, project: &str, role: AccessRole) -> Result<Api> {
        let link = self.invite(email, project, role).await?;
        self.accept(&link, PASSWORD, "").await
    }

    /// Turns a person's one-time codes on, and returns the recovery codes.
    pub async fn enroll(&self, login: &Api) -> Result<Vec<String>> {
        let request = login.request(v1::GetLoginSettingsRequest {})?;
        let settings = self
            .logins()
            .get_login_settings(request)
            .await?
            .into_inner();
        let request = login.request(v1::ChangeLoginSettingsRequest {
            request_id: request_id(),
            password: PASSWORD.into(),
            code: shell(&format!("oathtool --totp -b {}", settings.totp_secret))?,
            totp: Some(true),
            ..Default::default()
        })?;
        let enrolled = self.logins().change_login_settings(request).await?;
        Ok(enrolled.into_inner().recovery_codes)
    }

    pub async fn log_in(&self, email: &str, password: &str, code: &str) -> Result<Api> {
        let asked = v1::LogInRequest {
            email: email.into(),
            password: password.into(),
            code: code.into(),
        };
        Ok(self.holder(self.logins().log_in(asked).await?))
    }

    pub async fn id_of(&self, login: &Api) -> Result<String> {
        let request = login.request(v1::WhoAmIRequest {})?;
        let me = self.keys().who_am_i(request).await?.into_inner();
        Ok(me.person.context("a person")?.id)
    }

    async fn read(&self, api: &Api, project: &str) -> Result<()> {
        let api = api.clone().in_project(project);
        let request = api.request(v1::ListInstancesRequest::default())?;
        let mut instances = InstanceServiceClient::new(self.public.clone());
        instances.list_instances(request).await?;
        Ok(())
    }

    /// `by` is `None` for the cluster admin.
    async fn set_role(
        &self,
        by: Option<&Api>,
        id: &str,
        project: &str,
        role: AccessRole,
    ) -> Result<()> {
        let asked = v1::SetRoleRequest {
            request_id: request_id(),
            principal: id.into(),
            project: project.into(),
            role: role.into(),
        };
        let (api, channel) =
            by.map_or((&self.anyone, &self.admin), |caller| (caller, &self.public));
        let mut principals = PrincipalServiceClient::new(channel.clone());
        principals.set_role(api.request(asked)?).await?;
        Ok(())
    }
}

#[test]
#[ignore = "CI"]
fn people_get_only_their_roles_and_each_link_and_code_works_once() -> Result<()> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    for project in ["shop", "blog"] {
        cloud.ctl(&["project", "create", project])?;
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let site = runtime.block_on(Site::of(&cloud))?;
    let link = nube_harness::eventually(
        "the cluster version has risen",
        Duration::from_secs(60),
        || runtime.block_on(site.invite("ann@example.com", "shop", AccessRole::Member)),
    )?;
    runtime.block_on(async {
        access_follows_roles(&site, &link).await?;
        guessing_reveals_nothing(&site).await?;
        codes_work_once_and_outlast_a_reset(&site).await?;
        an_operator_administers_only_its_own_project(&site).await?;
        accounts::a_printed_link_takes_nobodys_address(&site).await?;
        let login = site
            .join("erin@example.com", "shop", AccessRole::Member)
            .await?;
        let key = rotation_ends_the_old_key(&site, &login).await?;
        a_terminal_needs_approval(&site, &login, &key).await?;
        no_password_is_stored(&site, &cloud).await
    })
}

#[test]
#[ignore = "CI"]
fn removals_and_rotations_report_what_they_end() -> Result<()> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.ctl(&["project", "create", "blog"])?;
    let runtime = tokio::runtime::Runtime::new()?;
    let site = runtime.block_on(Site::of(&cloud))?;
    cloud.until("the cluster version has risen", || {
        runtime.block_on(site.invite("ann@example.com", "blog", AccessRole::Member))
    })?;
    runtime.block_on(async {
        removal::a_removal_is_unambiguous_and_leaves_an_admin(&site, &cloud).await?;
        removal::a_service_does_not_lose_its_key_unannounced(&site, &cloud).await
    })
}

async fn access_follows_roles(site: &Site, link: &str) -> Result<()> {
    let email = "ann@example.com";
    let ann = site.accept(link, PASSWORD, "").await?;
    refused(site.accept(link, PASSWORD, "").await, "LINK_INVALID");
    let second = site.invite(email, "blog", AccessRole::Viewer).await?;
    refused(site.accept(&second, NEW_PASSWORD, "").await, "already has");
    site.accept(&second, PASSWORD, "").await?;
    refused(site.read(&ann, "default").await, "NOT_FOUND");
    let id = site.id_of(&ann).await?;
    for (project, reason) in [("blog", "NOT_FOUND"), ("shop", "UNAUTHENTICATED")] {
        site.read(&ann, project).await?;
        site.set_role(None, &id, project, AccessRole::Unspecified)
            .await?;
        refused(site.read(&ann, project).await, reason);
    }
    refused(site.log_in(email, PASSWORD, "").await, "no role");
    Ok(())
}

async fn guessing_reveals_nothing(site: &Site) -> Result<()> {
    let known = "bob@example.com";
    let unknown = "nobody@example.com";
    let bob = site.join(known, "shop", AccessRole::Viewer).await?;
    let answer = refused(site.log_in(unknown, PASSWORD, "").await, "UNAUTHENTICATED");
    // Accepting the invitation was the first of ten attempts.
    for _ in 1..10 {
        for email in [known, unknown] {
            let guess = site.log_in(email, NEW_PASSWORD, "").await;
            assert_eq!(refused(guess, "UNAUTHENTICATED"), answer);
        }
    }
    for email in [known, unknown] {
        refused(site.log_in(email, PASSWORD, "").await, "TOO_MANY_ATTEMPTS");
    }
    let dry_run = bob.request(v1::ChangeLoginSettingsRequest {
        request_id: DRY_RUN_ID.into(),
        password: PASSWORD.into(),
        ..Default::default()
    })?;
    refused(
        site.logins().change_login_settings(dry_run).await,
        "TOO_MANY_ATTEMPTS",
    );
    Ok(())
}

async fn codes_work_once_and_outlast_a_reset(site: &Site) -> Result<()> {
    let email = "carol@example.com";
    let mut logins = site.logins();
    let old = site.join(email, "shop", AccessRole::Viewer).await?;
    let request = old.request(v1::GetLoginSettingsRequest {})?;
    let off = logins.get_login_settings(request).await?.into_inner();
    // The next step's code is valid already, so the test need not wait for it.
    let codes = shell(&format!("oathtool --totp -b -w 1 {}", off.totp_secret))?;
    let (now, next) = codes.trim().split_once('\n').context("two codes")?;
    let mut change = v1::ChangeLoginSettingsRequest {
        request_id: DRY_RUN_ID.into(),
        password: PASSWORD.into(),
        code: now.into(),
        totp: Some(true),
        ..Default::default()
    };
    let request = old.request(change.clone())?;
    refused(logins.change_login_settings(request).await, DRY_RUN_REASON);
    change.request_id = request_id();
    let request = old.request(change)?;
    let on = logins.change_login_settings(request).await?.into_inner();
    let recovery = on.recovery_codes;
    refused(site.log_in(email, PASSWORD, "").await, "six digits");
    for code in [next, recovery[0].as_str()] {
        site.log_in(email, PASSWORD, code).await?;
        refused(site.log_in(email, PASSWORD, code).await, "used already");
    }

    let asked = v1::CreateResetLinkRequest {
        request_id: request_id(),
        principal: site.id_of(&old).await?,
        lock: false,
    };
    let mut people = PersonServiceClient::new(site.admin.clone());
    let link = token_of(&people.create_reset_link(asked).await?.into_inner().url)?;
    refused(site.accept(&link, NEW_PASSWORD, "").await, "six digits");
    let new = site.accept(&link, NEW_PASSWORD, &recovery[1]).await?;
    site.read(&new, "shop").await?;
    refused(site.read(&old, "shop").await, "UNAUTHENTICATED");
    refused(site.accept(&link, PASSWORD, "").await, "LINK_INVALID");
    refused(site.log_in(email, PASSWORD, "").await, "UNAUTHENTICATED");
    refused(site.log_in(email, NEW_PASSWORD, "").await, "six digits");

    let email = "robbed@example.com";
    let stolen = site.join(email, "shop", AccessRole::Member).await?;
    let locking = v1::CreateResetLinkRequest {
        request_id: request_id(),
        principal: email.to_owned(),
        lock: true,
    };
    let link = token_of(&people.create_reset_link(locking).await?.into_inner().url)?;
    refused(site.log_in(email, PASSWORD, "").await, "UNAUTHENTICATED");
    refused(site.read(&stolen, "shop").await, "UNAUTHENTICATED");
    let unlocked = site.accept(&link, NEW_PASSWORD, "").await?;
    site.read(&unlocked, "shop").await?;
    Ok(())
}

async fn an_operator_administers_only_its_own_project(site: &Site) -> Result<()> {
    let admin = AccessRole::Admin;
    let dora = site.join("dora@example.com", "shop", admin).await?;
    let id = site.id_of(&dora).await?;
    site.set_role(None, &id, "", AccessRole::Operator).await?;
    site.read(&dora, "blog").await?;
    for (from, target, reason) in [
        ("shop", "blog", "NOT_FOUND"),
        ("blog", "blog", "PERMISSION_DENIED"),
        ("shop", "", "PERMISSION_DENIED"),
    ] {
        let by = dora.clone().in_project(from);
        refused(site.set_role(Some(&by), &id, target, admin).await, reason);
    }
    site.set_role(Some(&dora), &id, "shop", admin).await
}

async fn rotation_ends_the_old_key(site: &Site, login: &Api) -> Result<Api> {
    let request = login.request(v1::CreateAccessKeyRequest {
        request_id: request_id(),
        project: "shop".into(),
        role: AccessRole::Viewer.into(),
        ..Default::default()
    })?;
    let made = site.keys().create_access_key(request).await?.into_inner();
    let old = site.anyone.clone().with_token(&made.token);
    site.read(&old, "shop").await?;
    let request = login.request(v1::RotateAccessKeyRequest {
        request_id: request_id(),
        access_key: made.access_key.context("a key")?.id,
    })?;
    let made = site.keys().rotate_access_key(request).await?.into_inner();
    let new = site.anyone.clone().with_token(&made.token);
    assert_eq!(made.access_key.context("a key")?.role(), AccessRole::Viewer);
    site.read(&new, "shop").await?;
    refused(site.read(&old, "shop").await, "UNAUTHENTICATED");
    Ok(new)
}

async fn a_terminal_needs_approval(site: &Site, login: &Api, key: &Api) -> Result<()> {
    let secret = "5a".repeat(32);
    let mut logins = site.logins();
    let digest = shell(&format!("printf %s {secret} | sha256sum"))?;
    let poll = v1::LogInTerminalRequest { secret };
    refused(logins.log_in_terminal(poll.clone()).await, "NOT_APPROVED");
    let mut approval = v1::ApproveTerminalRequest {
        request_id: request_id(),
        code: digest[..16].to_owned(),
    };
    logins
        .approve_terminal(login.request(approval.clone())?)
        .await?;
    let repeated = key.request(approval.clone())?;
    refused(logins.approve_terminal(repeated).await, "NO_LOGIN");
    let terminal = site.holder(logins.log_in_terminal(poll.clone()).await?);
    assert_eq!(site.id_of(&terminal).await?, site.id_of(login).await?);
    refused(logins.log_in_terminal(poll).await, "NOT_APPROVED");
    approval.request_id = request_id();
    let renewal = terminal.request(approval)?;
    refused(logins.approve_terminal(renewal).await, "in a browser");
    Ok(())
}

async fn no_password_is_stored(site: &Site, cloud: &Cloud) -> Result<()> {
    let server = TcpListener::bind("127.0.0.1:0")?;
    let mail = v1::MailServer {
        url: format!("smtps://{}", server.local_addr()?),
        from: "cloud@example.com".into(),
        user: SMTP_USER.into(),
        password: SMTP_PASSWORD.into(),
        ..Default::default()
    };
    let asked = v1::UpdateSiteRequest {
        request_id: request_id(),
        mail: Some(mail),
        ..Default::default()
    };
    let mut settings = SiteServiceClient::new(site.admin.clone());
    settings.update_site(asked).await?;
    let dir = cloud.dir().join("controller-1");
    let files = |text: &str| shell(&format!("grep -rlF '{text}' {} || true", dir.display()));
    assert_ne!(files(SMTP_USER)?.trim(), "", "the search misses the state");
    for password in [PASSWORD, NEW_PASSWORD, SMTP_PASSWORD] {
        assert_eq!(files(password)?.trim(), "", "{password}");
    }
    Ok(())
}
