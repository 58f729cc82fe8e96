//! Renewal and revocation of operator certificates.

use std::time::Duration;

use anyhow::Context;
use nube_cluster_tests::api::Api;
use nube_cluster_tests::raw;
use nube_harness::{Cloud, Size, eventually, isolated};
use nube_proto::v1::cluster_service_client::ClusterServiceClient;
use nube_proto::v1::watch_service_client::WatchServiceClient;
use nube_proto::v1::{RenewOperatorCertificateRequest, WatchRequest};
use tonic::Code;

use super::block_on;

const SIZE: Size = Size {
    controllers: 1,
    nodes: 1,
};
const REVOKE: [&str; 3] = ["cluster", "revoke-certificates", "--yes"];
/// What the API promises for the open calls of a revoked caller.
const STREAMS_END: Duration = Duration::from_secs(5);

fn admission(api: &Api) -> anyhow::Result<Code> {
    block_on(async {
        let channel = api.connect(0).await?;
        let path = "/nube.v1.NodeService/ListNodes";
        let answer = raw::call(&channel, api, path, bytes::Bytes::new()).await;
        Ok(answer.map_or_else(|status| status.code(), |_| Code::Ok))
    })
}

fn await_version(cloud: &Cloud) -> anyhow::Result<()> {
    eventually("cluster version 1", Duration::from_secs(60), || {
        let cluster = cloud.json(&["cluster", "status"])?;
        anyhow::ensure!(
            cluster["cluster_version"].as_u64() >= Some(1),
            "{cluster:#}"
        );
        Ok(())
    })
}

/// Revokes with the operator's own certificate, while a copy of it has a watch open.
fn revocation_ends_copies(cloud: &Cloud) -> anyhow::Result<()> {
    await_version(cloud)?;
    let copy = Api::operator(cloud)?;
    block_on(async {
        let mut client = WatchServiceClient::new(copy.connect(0).await?);
        let mut watch = client.watch(WatchRequest::default()).await?.into_inner();
        // On another thread, so that the connection keeps answering pings.
        let mut revoke = cloud.command(&REVOKE)?;
        let revoked = tokio::task::spawn_blocking(move || nube_harness::run(&mut revoke));
        revoked.await??.ok()?;
        let end = async {
            while watch.message().await?.is_some() {}
            Ok::<_, tonic::Status>(())
        };
        let end = tokio::time::timeout(STREAMS_END, end).await;
        let status = end
            .context("the watch goes on")?
            .err()
            .context("a reason")?;
        let refusals = [Code::Unauthenticated, Code::PermissionDenied];
        anyhow::ensure!(refusals.contains(&status.code()), "{status:?}");
        Ok(())
    })?;
    assert_eq!(admission(&copy)?, Code::Unauthenticated);
    assert_eq!(admission(&Api::operator(cloud)?)?, Code::Ok);
    Ok(())
}

/// An admin's access key gets no certificate, but can revoke them all.
fn an_access_key_revokes_all(cloud: &Cloud) -> anyhow::Result<()> {
    cloud.ctl(&["principal", "create", "ann"])?;
    cloud.ctl(&["principal", "role", "ann", "admin", "--cell"])?;
    let token = cloud.scratch().join("token");
    let create = ["access-key", "create", "--principal", "ann", "--cell"];
    let save = [
        "--role",
        "admin",
        "--save",
        token.to_str().context("UTF-8")?,
    ];
    cloud.ctl(&[&create[..], &save].concat())?;
    let api = Api::outsider(cloud)?.with_token(std::fs::read_to_string(&token)?.trim());
    let request = api.request(RenewOperatorCertificateRequest {
        certificate_signing_request: nube_tls::KeyRequest::generate()?.der.into(),
    })?;
    let answer = block_on(async {
        let mut client = ClusterServiceClient::new(api.connect(0).await?);
        Ok(client.renew_operator_certificate(request).await)
    })?;
    assert_eq!(
        answer.err().map(|status| status.code()),
        Some(Code::PermissionDenied)
    );

    let config = cloud.config_with_token(&token)?;
    cloud.ctl(&[&["--config", &config], &REVOKE[..]].concat())?;
    for command in [["cluster", "status"], ["cluster", "renew-certificate"]] {
        let refusal = cloud.try_ctl(&command)?.refused(7)?;
        assert!(refusal.contains("certify-operator"), "{refusal}");
    }
    assert_eq!(admission(&api)?, Code::Ok);
    cloud.certify_operator()
}

#[test]
#[ignore = "suite cluster"]
fn operator_certificates_are_renewed_and_revoked_also_after_a_restore() -> anyhow::Result<()> {
    isolated(|_| {
        let cloud = Cloud::up_bare(SIZE)?;
        let certificate = || std::fs::read(cloud.dir().join("pki/operator.pem"));
        let first = Api::operator(&cloud)?;
        let before = certificate()?;
        cloud.start()?;
        assert_eq!(certificate()?, before, "`up` keeps one that is not due");
        cloud.ctl(&["cluster", "renew-certificate"])?;
        assert_ne!(certificate()?, before);
        assert_eq!(admission(&first)?, Code::Ok, "a renewal revokes nothing");
        revocation_ends_copies(&cloud)?;
        assert_eq!(admission(&first)?, Code::Unauthenticated);
        an_access_key_revokes_all(&cloud)?;

        let file = cloud.scratch().join("backup");
        cloud.ctl(&["cluster", "backup", file.to_str().context("UTF-8")?])?;
        let restored = Cloud::empty(SIZE)?;
        let secret = "controller-1/cluster.secret";
        restored
            .restore(&file, &cloud.dir().join(secret), false)?
            .ok()?;
        restored.start()?;
        revocation_ends_copies(&restored)
    })
}

#[test]
#[ignore = "suite cluster"]
fn commands_that_run_at_once_renew_a_due_certificate_and_keep_a_fresh_one() -> anyhow::Result<()> {
    use rcgen::{CertificateParams, Issuer, KeyPair, SanType, date_time_ymd};
    const DAY: Duration = Duration::from_secs(86_400);

    let cloud = Cloud::up_bare(SIZE)?;
    let pki = cloud.dir().join("pki");
    let read = |name| std::fs::read_to_string(pki.join(name));
    let cluster = nube_harness::storage::text(&cloud.json(&["cluster", "status"])?, "id")?;
    let ca = Issuer::from_ca_cert_pem(&read("ca.pem")?, KeyPair::from_pem(&read("ca.key")?)?)?;
    let now = date_time_ymd(1970, 1, 1) + std::time::UNIX_EPOCH.elapsed()?;
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(
        format!("nube://{cluster}/operator/admin").try_into()?,
    )];
    params.not_before = now - 300 * DAY;
    params.not_after = now + 97 * DAY;
    let key = KeyPair::generate()?;
    let due = params.signed_by(&key, &ca)?.pem();
    std::fs::write(pki.join("operator.pem"), &due)?;
    std::fs::write(pki.join("operator.key"), key.serialize_pem())?;

    std::thread::scope(|scope| {
        let commands = [(); 4].map(|()| scope.spawn(|| cloud.ctl(&["node", "list"])));
        commands
            .into_iter()
            .try_for_each(|command| command.join().expect("no panic").map(drop))
    })?;
    let renewed = read("operator.pem")?;
    assert_ne!(renewed, due);
    cloud.ctl(&["node", "list"])?;
    assert_eq!(read("operator.pem")?, renewed);
    Ok(())
}

#[test]
#[ignore = "suite cluster"]
fn renewals_on_request_disturb_neither_each_other_nor_other_commands() -> anyhow::Result<()> {
    const ROUNDS: usize = 30;
    const RENEW: [&str; 2] = ["cluster", "renew-certificate"];
    const LIST: [&str; 2] = ["node", "list"];

    let cloud = &Cloud::up_bare(SIZE)?;
    let repeat = |command: [&str; 2]| (0..ROUNDS).try_for_each(|_| cloud.ctl(&command).map(drop));
    std::thread::scope(|scope| {
        let clients =
            [RENEW, RENEW, RENEW, LIST, LIST].map(|command| scope.spawn(move || repeat(command)));
        clients
            .into_iter()
            .try_for_each(|client| client.join().expect("no panic"))
    })?;
    cloud.ctl(&LIST).map(drop)
}
