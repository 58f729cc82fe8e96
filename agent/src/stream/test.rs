//! Tests of streams over real loopback sockets. Channels replace the controller.

use nube_proto::agent::v1::{ExecTarget, StreamDown};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::tunnel::splice;
use super::*;
use crate::driver::Recovered;
use crate::error::DriverError;
use crate::guest::{DiskFormat, GuestSpec, ImageFiles};
use crate::host::process::Run;
use crate::sandbox::watch::GuestEnded;

/// Guests whose only port is this address.
struct Loopback {
    port: u16,
    refusals: std::sync::atomic::AtomicU32,
}

/// A fake store that records only the digests of copies.
#[derive(Default)]
struct Stored(std::sync::Mutex<Vec<String>>);

impl CopyStore for Stored {
    fn scratch(&self, _: u64) -> Result<std::fs::File, crate::image::Error> {
        Ok(tempfile::tempfile()?)
    }
    fn keep(
        &self,
        _: &std::fs::File,
        sha256: &str,
        _: DiskFormat,
    ) -> Result<bool, crate::image::Error> {
        self.0.lock().expect("lock").push(sha256.to_owned());
        Ok(true)
    }
    fn discard(&self, sha256: &str) {
        self.0.lock().expect("lock").retain(|kept| kept != sha256);
    }
}

#[tonic::async_trait]
impl crate::volume::Sources for Stored {
    async fn image(&self, image: &ImageSpec) -> Result<ImageFiles, String> {
        let kept = self.0.lock().expect("lock").contains(&image.disk_sha256);
        let files = ImageFiles {
            disk: image.disk_sha256.clone().into(),
            boot: None,
            layer: None,
        };
        kept.then_some(files)
            .ok_or_else(|| "image cache: no controller has it".to_owned())
    }
    async fn blob(&self, _: &str) -> Result<crate::image::BlobStream, String> {
        Err("no controller has it".to_owned())
    }
}

impl Driver for Loopback {
    fn name(&self) -> &'static str {
        "loopback"
    }
    async fn recover(&self) -> Result<(Vec<Recovered>, Vec<String>), DriverError> {
        Ok((vec![], vec![]))
    }
    async fn prepare(&self, spec: &GuestSpec, _: &ImageFiles) -> Result<(), DriverError> {
        Err(DriverError::Absent(spec.instance))
    }
    async fn start(&self, id: InstanceId) -> Result<Run, DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn power_button(&self, id: InstanceId) -> Result<(), DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn power_cut(&self, id: InstanceId) -> Result<(), DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn remove(&self, _: InstanceId) -> Result<(), DriverError> {
        Ok(())
    }
    async fn connect(&self, _: InstanceId, port: u16) -> Result<TcpStream, DriverError> {
        use std::sync::atomic::Ordering;
        let left = |left: u32| left.checked_sub(1);
        if self
            .refusals
            .fetch_update(Ordering::SeqCst, Ordering::SeqCst, left)
            .is_ok()
        {
            return Err(DriverError::host("connect", "refused"));
        }
        if port == 9 {
            std::future::pending::<()>().await;
        }
        let connected = TcpStream::connect(("127.0.0.1", self.port)).await;
        connected.map_err(|e| DriverError::host("connect", e))
    }
    async fn serial_log(&self, _: InstanceId, bytes_max: u64) -> Result<Vec<u8>, DriverError> {
        Ok(vec![b'x'; usize::try_from(bytes_max).unwrap_or(0)])
    }
    async fn follow_log(
        &self,
        id: InstanceId,
        _: u64,
    ) -> Result<BoxStream<'static, Bytes>, DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn console(&self, id: InstanceId) -> Result<Console, DriverError> {
        Err(DriverError::Absent(id))
    }
    async fn copy_disk(
        &self,
        id: InstanceId,
        epoch: PlacementEpoch,
        space: crate::runtime::Allocate<'_>,
    ) -> Result<crate::runtime::DiskCopy, DriverError> {
        use std::io::{Seek, Write};
        if (id.0, epoch.0) != (1, 1) {
            return Err(DriverError::Absent(id));
        }
        let mut file = space(7).map_err(|e| DriverError::host("copy disk", e))?;
        file.write_all(&vec![7; CHUNK_BYTES + 7]).expect("written");
        file.rewind().expect("rewound");
        Ok(crate::runtime::DiskCopy {
            file,
            format: DiskFormat::Qcow2,
            virtual_size_bytes: 1 << 30,
            disk_use: nube_proto::v1::DiskUse::Off,
        })
    }
    fn ended(&self) -> mpsc::Receiver<GuestEnded> {
        mpsc::channel(1).1
    }
}

async fn rig(refusals: u32) -> (TcpListener, Streams<Loopback>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bind");
    let port = listener.local_addr().expect("address").port();
    (
        listener,
        Streams::new(
            Arc::new(Loopback {
                port,
                refusals: refusals.into(),
            }),
            Arc::new(Stored::default()),
            watch::channel(Sites::new()).1,
        ),
    )
}

fn tunnel(port: u32, wait_ms: u32) -> OpenStream {
    OpenStream {
        stream_id: "s".to_owned(),
        project_id: String::new(),
        instance_id: "i-0000000000000001".to_owned(),
        kind: Some(open_stream::Kind::Tunnel(TunnelTarget {
            port,
            wait_ms,
            knock: false,
        })),
        traffic: None,
    }
}

#[tokio::test]
async fn a_booting_guest_is_tried_until_it_accepts() {
    let (_listener, streams) = rig(3).await;
    assert!(streams.target(&tunnel(22, 5_000)).await.is_ok());
    let (_listener, streams) = rig(1).await;
    let refusal = async |open: OpenStream| {
        let target = streams.target(&open).await;
        target.map(drop).expect_err("refused")
    };
    assert_eq!(
        refusal(tunnel(22, 0)).await,
        "connect: refused",
        "one attempt"
    );
    assert_eq!(refusal(tunnel(70_000, 0)).await, "70000 is not a TCP port");
    let nameless = OpenStream {
        instance_id: "x".to_owned(),
        ..tunnel(22, 0)
    };
    let error = refusal(nameless).await;
    assert!(error.contains("`x` is not an id"), "{error}");
    let kindless = OpenStream {
        kind: None,
        ..tunnel(22, 0)
    };
    let error = refusal(kindless).await;
    assert!(error.contains("this kind of stream"), "{error}");
}

#[tokio::test]
async fn one_container_cannot_use_up_the_command_limit() {
    let (_listener, streams) = rig(0).await;
    let command = |instance: &str| OpenStream {
        instance_id: instance.to_owned(),
        kind: Some(open_stream::Kind::Exec(ExecTarget {})),
        ..OpenStream::default()
    };
    let greedy = command("i-0000000000000001");
    let mut held = Vec::new();
    while let Ok(target) = streams.target(&greedy).await {
        held.push(target);
    }
    assert!((2..=EXECS_MAX / 8).contains(&held.len()), "{}", held.len());
    let other = command("i-0000000000000002");
    assert!(streams.target(&other).await.is_ok());
    held.pop();
    assert!(streams.target(&greedy).await.is_ok(), "a place came free");
}

#[tokio::test(start_paused = true)]
async fn a_silent_port_gives_up_in_time() {
    let (_listener, streams) = rig(0).await;
    let begun = Instant::now();
    let error = streams
        .target(&tunnel(9, 3_000))
        .await
        .err()
        .expect("silent");
    assert!(error.contains("does not answer"), "{error}");
    assert!(begun.elapsed() <= Duration::from_secs(4));
}

#[tokio::test]
async fn bytes_flow_both_ways_and_each_half_ends_alone() {
    let (listener, streams) = rig(0).await;
    let Ok(Target::Tunnel(guest)) = streams.target(&tunnel(22, 0)).await else {
        panic!("not connected");
    };
    let (mut server, _) = listener.accept().await.expect("accept");
    let (up, mut from_agent) = mpsc::channel(CHUNKS_UNDER_WAY);
    let (to_agent, down) = mpsc::channel(4);
    let splicing = tokio::spawn(splice(guest, up, ReceiverStream::new(down)));
    let hello = StreamDown {
        data: Bytes::from_static(b"hello"),
        ..StreamDown::default()
    };
    to_agent.send(Ok(hello)).await.expect("send");
    drop(to_agent);
    let mut heard = Vec::new();
    server
        .read_to_end(&mut heard)
        .await
        .expect("the client's half ended");
    assert_eq!(heard, b"hello");
    // The other half still flows, in chunks of bounded size.
    let sent: Vec<u8> = (0..2_000_000_u32).map(|n| n.to_le_bytes()[0]).collect();
    let expected = sent.clone();
    let writer = tokio::spawn(async move {
        server.write_all(&sent).await.expect("write");
    });
    let mut received = Vec::new();
    while let Some(message) = from_agent.recv().await {
        let Some(stream_up::Message::Data(data)) = message.message else {
            panic!("not data");
        };
        assert!(data.len() <= CHUNK_BYTES);
        received.extend_from_slice(&data);
    }
    writer.await.expect("writer");
    assert!(received == expected);
    assert_eq!(splicing.await.expect("task"), Ok(()));
}

#[tokio::test]
async fn a_client_that_leaves_ends_the_tunnel() {
    let (listener, streams) = rig(0).await;
    let Ok(Target::Tunnel(guest)) = streams.target(&tunnel(22, 0)).await else {
        panic!("not connected");
    };
    let (mut server, _) = listener.accept().await.expect("accept");
    let (up, _from_agent) = mpsc::channel(CHUNKS_UNDER_WAY);
    let broken = tokio_stream::iter([Err(Status::cancelled("gone"))]);
    assert_eq!(splice(guest, up, broken).await, Err("gone".to_owned()));
    let mut heard = Vec::new();
    let _ = server.read_to_end(&mut heard).await;
    assert!(heard.is_empty());
}

#[tokio::test]
async fn a_log_is_sent_in_chunks() {
    let (_listener, streams) = rig(0).await;
    let target = open_stream::Kind::SerialLog(nube_proto::agent::v1::SerialLogTarget {
        bytes_max: u64::MAX,
        follow: false,
    });
    let open = OpenStream {
        kind: Some(target),
        ..tunnel(0, 0)
    };
    let Ok(Target::Log(log)) = streams.target(&open).await else {
        panic!("no log");
    };
    assert_eq!(log.len() as u64, SERIAL_RING_BYTES);
    let (up, mut from_agent) = mpsc::channel(100);
    let (reader, reads) = mpsc::channel(1);
    let length = log.len();
    let sending = tokio::spawn(async move { send_log(&log, up, ReceiverStream::new(reads)).await });
    let mut chunks = 0;
    while from_agent.recv().await.is_some() {
        chunks += 1;
    }
    assert_eq!(chunks, length / CHUNK_BYTES);
    assert!(
        !sending.is_finished(),
        "it must stay until the reader has everything"
    );
    drop(reader);
    assert_eq!(sending.await.expect("no panic"), Ok(()));
}

/// All messages of a disk copy stream.
async fn disk_of(id: u64) -> Vec<stream_up::Message> {
    let (_listener, streams) = rig(0).await;
    let (up, mut said) = mpsc::channel(CHUNKS_UNDER_WAY);
    let (reader, down) = mpsc::channel(1);
    let whole = nube_proto::agent::v1::DiskTarget {
        placement_epoch: 1,
        ..Default::default()
    };
    let sending = streams.disks.send(
        &*streams.driver,
        (InstanceId(id), whole, None),
        up,
        ReceiverStream::new(down),
    );
    let reading = async move {
        let mut all = Vec::new();
        while let Some(message) = said.recv().await {
            all.extend(message.message);
        }
        drop(reader);
        all
    };
    let (sent, all) = tokio::join!(sending, reading);
    assert_eq!(sent, Ok(()));
    all
}

#[tokio::test]
async fn a_disk_is_described_before_it_is_sent() {
    let mut said = disk_of(1).await.into_iter();
    let Some(stream_up::Message::Copied(copied)) = said.next() else {
        panic!("its digest comes first");
    };
    assert_eq!(copied.size_bytes, CHUNK_BYTES as u64 + 7);
    assert_eq!(
        (copied.sha256.len(), copied.virtual_size_bytes),
        (64, 1 << 30)
    );
    let lengths = said.map(|message| match message {
        stream_up::Message::Data(data) => data.len(),
        other => panic!("{other:?}"),
    });
    assert_eq!(lengths.collect::<Vec<_>>(), [CHUNK_BYTES, 7]);
}

#[tokio::test]
async fn a_disk_that_cannot_be_copied_has_a_reason() {
    let said = disk_of(2).await;
    let [stream_up::Message::Failed(reason)] = said.as_slice() else {
        panic!("{said:?}");
    };
    assert!(reason.contains("not on this host"), "{reason}");
}

/// The reply to a prefetch request.
async fn files(streams: &Streams<Loopback>, sha256: &str) -> Option<stream_up::Message> {
    let blob = nube_proto::v1::Blob {
        sha256: sha256.to_owned(),
        size_bytes: 7,
    };
    let image = nube_proto::v1::Image {
        disk: Some(blob),
        disk_format: nube_proto::v1::DiskFormat::Qcow2.into(),
        ..Default::default()
    };
    let image = Some(Box::new(image));
    let files = nube_proto::agent::v1::FilesTarget {
        image,
        ..Default::default()
    };
    let open = OpenStream {
        kind: Some(open_stream::Kind::Files(files)),
        ..tunnel(0, 0)
    };
    let Ok(Target::Files(image, memory)) = streams.target(&open).await else {
        return None;
    };
    let (up, mut said) = mpsc::channel(CHUNKS_UNDER_WAY);
    let (reader, down) = mpsc::channel(1);
    let fetching = disk::answer(
        streams.disks.fetch(&*streams.driver, *image, memory),
        up,
        ReceiverStream::new(down),
    );
    let reading = async move {
        let answer = said.recv().await;
        drop(reader);
        answer.and_then(|answer| answer.message)
    };
    let (fetched, answer) = tokio::join!(fetching, reading);
    assert_eq!(fetched, Ok(()));
    answer
}

#[tokio::test]
async fn files_are_here_or_there_is_a_reason() {
    let (_listener, streams) = rig(0).await;
    let kept = "ab".repeat(32);
    let copies = &streams.disks.copies;
    copies
        .keep(
            &tempfile::tempfile().expect("a file"),
            &kept,
            DiskFormat::Qcow2,
        )
        .expect("kept");
    let here = files(&streams, &kept).await;
    assert!(
        matches!(here, Some(stream_up::Message::Done(_))),
        "{here:?}"
    );
    let absent = files(&streams, &"cd".repeat(32)).await;
    let Some(stream_up::Message::Failed(reason)) = absent else {
        panic!("{absent:?}");
    };
    assert!(reason.contains("no controller"), "{reason}");
    assert!(files(&streams, "../../etc/shadow").await.is_none());
}
