//! Certificates that expired while the cluster was switched off, or are not valid yet.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use nube_cluster_tests::api::Api;
use nube_cluster_tests::raw;
use nube_harness::{Cloud, Size, eventually, isolated};
use nube_proto::v1::RenewCertificateRequest;
use nube_proto::v1::join_service_client::JoinServiceClient;
use rcgen::{CertificateParams, Issuer, KeyPair, SanType, date_time_ymd};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tonic::Code;

use super::{block_on, life, nodes_ready};

const DAY: Duration = Duration::from_secs(86_400);
/// A test cannot move the clock. A recently seen host whose certificate has just expired is
/// equivalent to a host that was off for a long time.
const JUST_NOW: Duration = Duration::from_secs(2);

/// The identity in `holder`'s certificate.
fn uri(holder: &Path) -> anyhow::Result<String> {
    let der = CertificateDer::from_pem_file(holder.with_extension("pem"))?;
    let start = der.windows(7).position(|bytes| bytes == b"nube://");
    let start = start.context("a URI")?;
    let length = usize::from(der[start - 1]);
    Ok(String::from_utf8(der[start..start + length].to_vec())?)
}

/// Certificate and key for the identity of `holder`, signed by the cluster's CA.
fn ending(cloud: &Cloud, holder: &str, end: SystemTime) -> anyhow::Result<(String, String)> {
    let read = |file: &str| std::fs::read_to_string(cloud.dir().join(file));
    let ca_key = KeyPair::from_pem(&read("pki/ca.key")?)?;
    let ca = Issuer::from_ca_cert_pem(&read("pki/ca.pem")?, ca_key)?;
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(uri(&cloud.dir().join(holder))?.try_into()?)];
    params.not_after = date_time_ymd(1970, 1, 1) + end.duration_since(UNIX_EPOCH)?;
    params.not_before = params.not_after - DAY;
    let key = KeyPair::generate()?;
    Ok((params.signed_by(&key, &ca)?.pem(), key.serialize_pem()))
}

fn expire(cloud: &Cloud, holder: &str, ago: Duration) -> anyhow::Result<()> {
    let (certificate, key) = ending(cloud, holder, SystemTime::now() - ago)?;
    let path = cloud.dir().join(holder);
    std::fs::write(path.with_extension("pem"), certificate)?;
    Ok(std::fs::write(path.with_extension("key"), key)?)
}

fn late_agent(cloud: &Cloud, ago: Duration) -> anyhow::Result<Api> {
    agent_until(cloud, SystemTime::now() - ago)
}

fn agent_until(cloud: &Cloud, end: SystemTime) -> anyhow::Result<Api> {
    let (certificate, key) = ending(cloud, "node-1/tls", end)?;
    Ok(Api::outsider(cloud)?.with_certificate(certificate.into(), key.into()))
}

fn renewal(api: &Api) -> anyhow::Result<Code> {
    let request = RenewCertificateRequest {
        certificate_signing_request: nube_tls::KeyRequest::generate()?.der.into(),
    };
    block_on(async {
        let mut client = JoinServiceClient::new(api.connect_lazy(0)?);
        let answer = client.renew_certificate(request).await;
        Ok(answer.map_or_else(|status| status.code(), |_| Code::Ok))
    })
}

async fn may_call_nothing_else(api: &Api) -> anyhow::Result<()> {
    for method in raw::methods(&raw::api()) {
        if method.name() != "RenewCertificate" {
            let channel = api.connect(0).await?;
            let path = raw::path(&method);
            let answer = raw::call(&channel, api, &path, bytes::Bytes::new()).await;
            let refusal = answer.err().with_context(|| format!("{path} is open"))?;
            assert_eq!(refusal.message(), "this certificate has expired", "{path}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "suite cluster"]
fn an_expired_host_comes_back_and_a_removed_one_stays_out() -> anyhow::Result<()> {
    isolated(|_| {
        let cloud = Cloud::up_bare(Size {
            controllers: 1,
            nodes: 1,
        })?;
        cloud.ctl(&["down"])?;
        expire(&cloud, "node-1/tls", JUST_NOW)?;
        expire(&cloud, "pki/operator", 30 * DAY)?;
        let before = life(&cloud, "node-1")?;
        cloud.start()?;
        eventually("the agent renews", Duration::from_secs(60), || {
            anyhow::ensure!(life(&cloud, "node-1")? != before, "not yet");
            nodes_ready(&cloud)
        })?;

        let late = late_agent(&cloud, JUST_NOW)?;
        block_on(may_call_nothing_else(&late))?;
        assert_eq!(renewal(&late)?, Code::Ok);
        let early = agent_until(&cloud, SystemTime::now() + 40 * DAY)?;
        block_on(may_call_nothing_else(&early))?;
        assert_eq!(renewal(&early)?, Code::Ok);
        let superseded = late_agent(&cloud, 30 * DAY)?;
        assert_eq!(renewal(&superseded)?, Code::PermissionDenied);
        let too_old = renewal(&late_agent(&cloud, 401 * DAY)?)?;
        let handshake = [Code::Unknown, Code::Unavailable, Code::Cancelled];
        assert!(handshake.contains(&too_old), "{too_old:?}");

        let valid = Api::outsider(&cloud)?.with_files(&cloud.dir().join("node-1/tls"))?;
        assert_eq!(renewal(&valid)?, Code::Ok);
        cloud.ctl(&["node", "remove", "node-1", "--force", "--yes"])?;
        for api in [late, valid] {
            assert_eq!(renewal(&api)?, Code::PermissionDenied);
        }
        Ok(())
    })
}
