//! Without a mail server, a project's admin sees the links that it sends, so they prove no address.

use anyhow::Result;
use nube_cluster_tests::api::Api;
use nube_proto::v1::person_service_client::PersonServiceClient;
use nube_proto::v1::{self, AccessRole};

use super::{NEW_PASSWORD, PASSWORD, Site, refused, request_id, token_of};

pub async fn printed(site: &Site, admin: &Api, project: &str, email: &str) -> Result<String> {
    let request = admin
        .clone()
        .in_project(project)
        .request(v1::InviteRequest {
            request_id: request_id(),
            email: email.into(),
            role: AccessRole::Viewer.into(),
            ..Default::default()
        })?;
    let mut people = PersonServiceClient::new(site.public.clone());
    token_of(&people.invite(request).await?.into_inner().url)
}

pub async fn a_printed_link_takes_nobodys_address(site: &Site) -> Result<()> {
    let admin = site
        .join("fay@example.com", "shop", AccessRole::Admin)
        .await?;
    let known = "gus@example.com";
    let unknown = "hal@example.com";
    site.join(known, "blog", AccessRole::Member).await?;
    for email in [known, unknown] {
        let token = printed(site, &admin, "shop", email).await?;
        let shown = site
            .logins()
            .get_link(v1::GetLinkRequest {
                token: token.clone(),
            })
            .await?;
        assert_eq!(
            shown.into_inner(),
            v1::Link {
                reset: false,
                email: email.into(),
                project_name: "shop".into()
            }
        );
        let separate = site.accept(&token, NEW_PASSWORD, "").await?;
        if email == unknown {
            site.join(email, "blog", AccessRole::Member).await?;
        }
        let owner = site.log_in(email, PASSWORD, "").await?;
        for (login, own, other) in [(&owner, "blog", "shop"), (&separate, "shop", "blog")] {
            site.read(login, own).await?;
            refused(site.read(login, other).await, "NOT_FOUND");
        }
        let again = site.log_in(email, NEW_PASSWORD, "").await?;
        assert_eq!(site.id_of(&again).await?, site.id_of(&separate).await?);
    }
    the_existing_password_joins_its_account(site, &admin).await
}

async fn the_existing_password_joins_its_account(site: &Site, admin: &Api) -> Result<()> {
    let email = "ida@example.com";
    let owner = site.join(email, "blog", AccessRole::Member).await?;
    let joined = site
        .accept(&printed(site, admin, "shop", email).await?, PASSWORD, "")
        .await?;
    assert_eq!(site.id_of(&joined).await?, site.id_of(&owner).await?);
    site.read(&owner, "shop").await
}
