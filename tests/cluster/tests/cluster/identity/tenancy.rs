//! C19 on real processes: quotas hold under concurrent launches and leader failure. Also tests that
//! deleting an access key revokes it on every controller.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Size, eventually};
use nube_proto::v1;
use nube_proto::v1::access_key_service_client::AccessKeyServiceClient;
use nube_proto::v1::image_service_client::ImageServiceClient;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::project_service_client::ProjectServiceClient;
use nube_proto::v1::watch_service_client::WatchServiceClient;
use tonic::Code;

const PARALLEL: usize = 100;
const QUOTA: usize = 10;

/// Launches one instance, retrying with the same request id until there is a final response.
async fn launch(api: &Api, number: usize) -> anyhow::Result<Result<(), tonic::Status>> {
    let message = v1::LaunchInstancesRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        name: format!("vm-{number}"),
        image: "micro".to_owned(),
        ..v1::LaunchInstancesRequest::default()
    };
    for attempt in 0..60 {
        if let Ok(channel) = api.connect(number + attempt).await {
            let request = api.request(message.clone())?;
            let call = InstanceServiceClient::new(channel)
                .launch_instances(request)
                .await;
            match call {
                Ok(_) => return Ok(Ok(())),
                Err(status) if matches!(status.code(), Code::Unavailable | Code::Unknown) => {}
                Err(status) => return Ok(Err(status)),
            }
        }
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    anyhow::bail!("launch {number} never had an answer")
}

/// Sends [`PARALLEL`] launches at once and returns how many were accepted.
fn storm(cloud: &Cloud, kill_leader: bool) -> anyhow::Result<usize> {
    let api = Api::operator(cloud)?.in_project("small");
    let accepted = AtomicUsize::new(0);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let leader = cloud.process(&format!("controller-{}", cloud.leader()?))?;
    runtime.block_on(async {
        let calls = (0..PARALLEL).map(|number| {
            let api = &api;
            let accepted = &accepted;
            async move {
                if kill_leader && number == PARALLEL / 2 {
                    leader.kill()?;
                }
                match launch(api, number).await? {
                    Ok(()) => accepted.fetch_add(1, Ordering::Relaxed),
                    Err(status) => {
                        let text = status.message();
                        anyhow::ensure!(
                            status.code() == Code::ResourceExhausted && text.contains("quota"),
                            "{status:?}"
                        );
                        0
                    }
                };
                Ok(())
            }
        });
        futures::future::join_all(calls)
            .await
            .into_iter()
            .collect::<anyhow::Result<Vec<()>>>()
    })?;
    Ok(accepted.into_inner())
}

/// Sets two limits in turn, each time at the next controller, which may lag behind the last one.
async fn partial_updates_keep_each_other(api: &Api) -> anyhow::Result<()> {
    let mut channels = Vec::new();
    for number in 0..api.count() {
        channels.push(api.connect(number).await?);
    }
    let mut channels = channels.into_iter().cycle();
    let mut set = async |field: &str, limit: u64| -> anyhow::Result<v1::Quota> {
        let request = api.request(v1::SetProjectQuotaRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            project: "small".to_owned(),
            quota: Some(v1::Quota {
                ssh_keys: limit,
                images: limit,
                ..Default::default()
            }),
            fields: vec![field.to_owned()],
        })?;
        let mut client = ProjectServiceClient::new(channels.next().context("a controller")?);
        let project = client.set_project_quota(request).await?.into_inner();
        project.quota.context("a quota")
    };
    for limit in 10..30 {
        set("ssh_keys", limit).await?;
        let quota = set("images", limit).await?;
        assert_eq!((quota.ssh_keys, quota.images), (limit, limit));
    }
    Ok(())
}

#[test]
#[ignore = "suite identity"]
fn a_hundred_parallel_launches_at_a_quota_of_ten_make_exactly_ten() -> anyhow::Result<()> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up(Size {
        controllers: 3,
        nodes: 2,
    })?;
    cloud.ctl(&["project", "create", "small", "--instances", "10"])?;
    let image = nube_harness::micro_image()?;
    let image = image.to_str().context("a UTF-8 path")?;
    cloud.ctl(&["--project", "small", "image", "import", image])?;
    let api = Api::operator(&cloud)?;
    tokio::runtime::Runtime::new()?.block_on(partial_updates_keep_each_other(&api))?;
    for kill_leader in [false, true] {
        assert_eq!(
            storm(&cloud, kill_leader)?,
            QUOTA,
            "kill_leader: {kill_leader}"
        );
        if kill_leader {
            cloud.start()?;
        }
        let list = cloud.json(&["--project", "small", "list"])?;
        let list = list["instances"].as_array().cloned().unwrap_or_default();
        assert_eq!(list.len(), QUOTA, "{list:?}");
        let names: Vec<&str> = list.iter().filter_map(|i| i["name"].as_str()).collect();
        let mut delete = vec!["--project", "small", "delete"];
        delete.extend(names);
        cloud.ctl(&delete)?;
        eventually("all are gone", Duration::from_secs(180), || {
            let list = cloud.json(&["--project", "small", "list"])?;
            let left = list["instances"].as_array().map_or(0, Vec::len);
            anyhow::ensure!(left == 0, "{left} are left");
            Ok(())
        })?;
    }
    cloud.verify_bill()
}

#[test]
#[ignore = "CI"]
fn a_deleted_access_key_ends_calls_and_open_watches() -> anyhow::Result<()> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up_bare(Size {
        controllers: 3,
        nodes: 1,
    })?;
    cloud.ctl(&["principal", "create", "alice"])?;
    cloud.ctl(&[
        "principal",
        "role",
        "alice",
        "viewer",
        "--project",
        "default",
    ])?;
    let create = ["access-key", "create", "--principal", "alice"];
    let made =
        cloud.json(&[&create[..], &["--project", "default", "--role", "viewer"]].concat())?;
    let token = made["token"].as_str().context("a token")?;
    let api = Api::outsider(&cloud)?.with_token(token);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        // Open a watch on every controller, since each must notice the deletion.
        let mut streams = Vec::new();
        for number in 0..api.count() {
            let request = api.request(v1::WatchRequest::default())?;
            let mut client = WatchServiceClient::new(api.connect(number).await?);
            let mut stream = client.watch(request).await?.into_inner();
            let first = stream.message().await?.context("the first list")?;
            anyhow::ensure!(first.initial, "{first:?}");
            streams.push(stream);
        }
        let id = made["access_key"]["id"].as_str().context("its id")?;
        cloud.ctl(&["access-key", "delete", id])?;
        for mut stream in streams {
            let end = tokio::time::timeout(Duration::from_secs(20), async {
                loop {
                    match stream.message().await {
                        Ok(Some(_)) => {}
                        other => return other,
                    }
                }
            });
            let end = end.await.context("the watch went on")?;
            let code = end.map(|_| Code::Ok).unwrap_or_else(|status| status.code());
            anyhow::ensure!(code == Code::Unauthenticated, "{code:?}");
        }
        for number in 0..api.count() {
            let request = api.request(v1::ListInstancesRequest::default())?;
            let mut client = InstanceServiceClient::new(api.connect(number).await?);
            let status = client
                .list_instances(request)
                .await
                .expect_err("it has ended");
            anyhow::ensure!(status.code() == Code::Unauthenticated, "{status:?}");
        }
        Ok(())
    })
}

async fn create_key(
    api: &Api,
    message: &v1::CreateAccessKeyRequest,
) -> anyhow::Result<Result<v1::CreateAccessKeyResponse, tonic::Status>> {
    let mut client = AccessKeyServiceClient::new(api.connect(0).await?);
    let answer = client
        .create_access_key(api.request(message.clone())?)
        .await;
    Ok(answer.map(tonic::Response::into_inner))
}

/// Request ids are in the audit log, which every project member can read.
#[test]
#[ignore = "CI"]
fn a_weaker_key_gets_no_secret_of_a_greater_one_and_ends_none() -> anyhow::Result<()> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.ctl(&["principal", "create", "alice"])?;
    let role = [
        "principal",
        "role",
        "alice",
        "admin",
        "--project",
        "default",
    ];
    cloud.ctl(&role)?;
    let key = |role: &str| -> anyhow::Result<(Api, String)> {
        let create = ["access-key", "create", "--principal", "alice"];
        let made =
            cloud.json(&[&create[..], &["--project", "default", "--role", role]].concat())?;
        let token = made["token"].as_str().context("a token")?;
        let id = made["access_key"]["id"].as_str().context("an id")?;
        Ok((Api::outsider(&cloud)?.with_token(token), id.to_owned()))
    };
    let (admin, admin_id) = key("admin")?;
    let message = v1::CreateAccessKeyRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        project: "default".to_owned(),
        role: v1::AccessRole::Admin.into(),
        ..v1::CreateAccessKeyRequest::default()
    };
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        let first = create_key(&admin, &message).await??;
        let again = create_key(&admin, &message).await??;
        anyhow::ensure!(first.token == again.token, "a repetition has one effect");
        for weaker in ["viewer", "member"] {
            let (api, _) = key(weaker)?;
            let refused = create_key(&api, &message).await?.expect_err(weaker);
            anyhow::ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");
            let delete = v1::DeleteAccessKeyRequest {
                request_id: uuid::Uuid::new_v4().to_string(),
                access_key: admin_id.clone(),
            };
            let mut client = AccessKeyServiceClient::new(api.connect(0).await?);
            let refused = client.delete_access_key(api.request(delete)?).await;
            let refused = refused.expect_err(weaker);
            anyhow::ensure!(refused.code() == Code::PermissionDenied, "{refused:?}");
        }
        Ok(())
    })
}

/// Revocation must also stop a client that ignores the end of its call and keeps sending.
#[test]
#[ignore = "suite identity"]
fn a_deleted_key_types_nothing_more_and_stores_nothing_more() -> anyhow::Result<()> {
    use v1::console_request::Message;
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.launch("web")?;
    cloud.ctl(&["principal", "create", "bob"])?;
    let place = ["--project", "default"];
    cloud.ctl(&[&["principal", "role", "bob", "member"][..], &place].concat())?;
    let create = [
        "access-key",
        "create",
        "--principal",
        "bob",
        "--role",
        "member",
    ];
    let made = cloud.json(&[&create[..], &place].concat())?;
    let api = Api::outsider(&cloud)?.with_token(made["token"].as_str().context("a token")?);
    let log_contains = |text: &str| -> anyhow::Result<()> {
        let log = cloud.ctl(&["logs", "web"])?;
        anyhow::ensure!(log.contains(text), "no {text:?} in the log: {log}");
        Ok(())
    };
    let runtime = tokio::runtime::Runtime::new()?;
    runtime.block_on(async {
        let (keys, typed) = futures::channel::mpsc::unbounded();
        let press = |message| {
            let message = Some(message);
            // The receiver may be gone once the call has ended.
            let _ = keys.unbounded_send(v1::ConsoleRequest { message });
        };
        let instance = "web".to_owned();
        press(Message::Open(v1::ConsoleOpen { instance }));
        let mut client = InstanceServiceClient::new(api.connect(0).await?);
        // Never read, so the client does not notice that the stream has ended.
        let answer = client.open_console(api.request(typed)?).await?;
        press(Message::Data("\necho typed-$((40+2))\n".into()));
        eventually("the console accepts input", Duration::from_secs(60), || {
            log_contains("typed-42")
        })?;

        let blob = v1::Blob {
            sha256: "00".repeat(32),
            size_bytes: 1 << 30,
        };
        let first = v1::upload_blob_request::Message::Blob(blob);
        let more = || v1::upload_blob_request::Message::Data(vec![0; 1024].into());
        let first = futures::stream::iter([first]);
        let rest = futures::stream::repeat_with(more).then(async |part| {
            tokio::time::sleep(Duration::from_millis(50)).await;
            part
        });
        let parts = first.chain(rest).map(|message| v1::UploadBlobRequest {
            message: Some(message),
        });
        let mut client = ImageServiceClient::new(api.connect(0).await?);
        let request = api.request(parts)?;
        let upload = tokio::spawn(async move { client.upload_blob(request).await });

        let id = made["access_key"]["id"].as_str().context("its id")?;
        cloud.ctl(&["access-key", "delete", id])?;
        let status = upload.await?.expect_err("without a key");
        anyhow::ensure!(status.code() == Code::Unauthenticated, "{status:?}");
        tokio::time::sleep(Duration::from_secs(5)).await;
        press(Message::Data("\necho late-$((40+3))\n".into()));
        // Once this later line is in the log, the earlier input would be too if it had been
        // accepted.
        cloud.ssh("web", &["sleep 3; echo after-$((40+4)) > /dev/console"])?;
        eventually("the log goes on", Duration::from_secs(60), || {
            log_contains("after-44")
        })?;
        anyhow::ensure!(
            log_contains("late-43").is_err(),
            "a deleted key still types"
        );
        drop(answer);
        Ok(())
    })
}
