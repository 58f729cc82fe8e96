//! Removing a member, and what the server says about it.

use anyhow::Result;
use nube_cluster_tests::api::Api;
use nube_harness::Cloud;
use nube_proto::v1::person_service_client::PersonServiceClient;
use nube_proto::v1::{self, AccessRole};

use super::{NEW_PASSWORD, Site, accounts, refused, request_id};

async fn remove(site: &Site, admin: &Api, user: &str) -> Result<Vec<String>> {
    let request = v1::RemoveUserRequest {
        request_id: request_id(),
        user: user.into(),
    };
    let mut people = PersonServiceClient::new(site.public.clone());
    Ok(people
        .remove_user(admin.request(request)?)
        .await?
        .into_inner()
        .notes)
}

pub async fn a_removal_is_unambiguous_and_leaves_an_admin(
    site: &Site,
    cloud: &Cloud,
) -> Result<()> {
    cloud.ctl(&["project", "create", "lab"])?;
    let admin = site
        .join("jo@example.com", "lab", AccessRole::Admin)
        .await?;
    let twice = "kim@example.com";
    let link = accounts::printed(site, &admin, "lab", twice).await?;
    let separate = site.accept(&link, NEW_PASSWORD, "").await?;
    let own = site.join(twice, "lab", AccessRole::Member).await?;

    refused(remove(site, &admin, twice).await, "SEVERAL_ACCOUNTS");
    let reset = cloud.try_ctl(&["user", "reset", twice])?;
    assert!(reset.err.contains("has 2 accounts"), "{}", reset.err);
    remove(site, &admin, &site.id_of(&separate).await?).await?;
    refused(site.read(&separate, "lab").await, "UNAUTHENTICATED");
    site.read(&own, "lab").await?;

    let buyer = ["--name", "Lab", "--country", "DE", "--email", twice];
    cloud.ctl(&[&["invoice", "buyer", "--project", "lab"], &buyer[..]].concat())?;
    let notes = remove(site, &admin, twice).await?;
    assert!(
        notes[0].starts_with("invoices go to the admins"),
        "{notes:?}"
    );
    refused(remove(site, &admin, "jo@example.com").await, "LAST_ADMIN");

    cloud.ctl(&["principal", "create", "aws-blog", "--service"])?;
    for role in [AccessRole::Unspecified, AccessRole::Viewer] {
        let probe = async |name| {
            refused(
                site.set_role(Some(&admin), name, "lab", role).await,
                "NOT_FOUND",
            )
            .replace(name, "")
        };
        assert_eq!(probe("aws-blog").await, probe("aws-none").await);
    }

    cloud.ctl(&["customer", "suspend", "lab", "--reason", "unpaid"])?;
    refused(
        accounts::printed(site, &admin, "lab", "lee@example.com").await,
        "suspended",
    );
    Ok(())
}

pub async fn a_service_does_not_lose_its_key_unannounced(site: &Site, cloud: &Cloud) -> Result<()> {
    let login = site
        .join("max@example.com", "blog", AccessRole::Admin)
        .await?;
    let own = v1::CreateAccessKeyRequest {
        request_id: request_id(),
        project: "blog".into(),
        role: AccessRole::Admin.into(),
        ..Default::default()
    };
    let own = site
        .keys()
        .create_access_key(login.request(own)?)
        .await?
        .into_inner();
    let own_id = own.access_key.unwrap_or_default().id;
    cloud.ctl(&["principal", "create", "deploy", "--service"])?;
    cloud.ctl(&["principal", "role", "deploy", "member", "--project", "blog"])?;
    let of_service = cloud.json(&[
        "access-key",
        "create",
        "--principal",
        "deploy",
        "--role",
        "member",
        "--project",
        "blog",
    ])?;
    let rotate = async |by: &Api, key: &str| -> Result<String> {
        let request = v1::RotateAccessKeyRequest {
            request_id: request_id(),
            access_key: key.into(),
        };
        Ok(site
            .keys()
            .rotate_access_key(by.request(request)?)
            .await?
            .into_inner()
            .warnings
            .concat())
    };
    let with_key = site.anyone.clone().with_token(&own.token);
    let first = rotate(
        &with_key,
        of_service["access_key"]["id"].as_str().unwrap_or_default(),
    )
    .await?;
    assert!(first.contains(&format!("ends when {own_id}")), "{first}");
    let second = rotate(&login, &own_id).await?;
    assert!(second.contains("of deploy has ended too"), "{second}");
    Ok(())
}
