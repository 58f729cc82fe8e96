//! Writes a state as a backup, and restores it with the real binary into a cluster of one
//! controller on loopback. No agent runs, so its hosts stay silent.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use nube_harness::{Cloud, Size};
use nube_proto::backup::Writer;
use nube_proto::v1::invoice_service_client::InvoiceServiceClient;
use nube_proto::v1::{
    BackupHeader, BillingDetails, GetBillingDetailsRequest, SetNextInvoiceNumberRequest,
};
use nube_state::{State, codec};
use nube_types::InstanceId;
use ring::hkdf;
use sha2::{Digest, Sha256};
use ssh_key::PrivateKey;
use ssh_key::private::Ed25519Keypair;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tonic::transport::Channel;

use crate::endpoints::Endpoints;

const SECRET: [u8; 32] = [7; 32];
/// See the data layout in the controller's `setup/backup.rs`.
const WITH_ARCHIVE: u8 = 0x80;
const READY: Duration = Duration::from_secs(60);

/// A running controller, killed and removed on drop.
pub struct Controller {
    child: Child,
    endpoints: Endpoints,
    /// Provides only the ports and the directory.
    cloud: Cloud,
}

impl Controller {
    /// Returns once the controller answers.
    pub async fn restore(state: &State) -> anyhow::Result<Self> {
        let cloud = Cloud::empty(Size {
            controllers: 1,
            nodes: 0,
        })?;
        let path = |name: &str| cloud.scratch().join(name);
        let dir = path("restored");
        let log = path("log");
        write_backup(state, &path("backup"))?;
        fs::write(path("secret"), hex::encode(SECRET))?;
        let program = std::env::current_exe()?.with_file_name("cloud-controller");
        let mut restore = Command::new(&program);
        restore.arg("restore").arg("--dir").arg(&dir);
        restore.arg("--backup").arg(path("backup"));
        restore.arg("--cluster-secret").arg(path("secret"));
        restore.args(["--controllers=1", "--nodes=0", "--underlay=127.0.0.1"]);
        restore.args(["--memory-mib-per-node=1024", "--vcpus-per-node=1"]);
        restore.arg(format!("--base-port={}", cloud.base_port()));
        nube_harness::run(&mut restore)?.ok()?;

        let mut run = Command::new(&program);
        run.args(["run", "--config"]);
        run.arg(dir.join("controller-1/controller.toml"));
        run.stdin(Stdio::null()).stdout(Stdio::null());
        let controller = Self {
            endpoints: Endpoints::read_in(&dir)?,
            child: run.stderr(File::create(&log)?).spawn()?,
            cloud,
        };
        let begun = Instant::now();
        while let Err(error) = controller.details().await {
            if begun.elapsed() > READY {
                let log = fs::read_to_string(&log)?;
                return Err(error.context(format!("the controller does not answer:\n{log}")));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let request = SetNextInvoiceNumberRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            number: controller.details().await?.next_number,
        };
        let mut client = InvoiceServiceClient::new(controller.connect().await?);
        client.set_next_invoice_number(request).await?;
        Ok(controller)
    }

    pub async fn connect(&self) -> anyhow::Result<Channel> {
        let address = format!("127.0.0.1:{}", self.cloud.base_port());
        self.endpoints.connect(&address).await
    }

    pub async fn details(&self) -> anyhow::Result<BillingDetails> {
        let mut client = InvoiceServiceClient::new(self.connect().await?);
        let request = GetBillingDetailsRequest {};
        Ok(client.get_billing_details(request).await?.into_inner())
    }

    pub fn resident_bytes(&self) -> anyhow::Result<f64> {
        Ok(crate::memory::resident_bytes(self.child.id())? as f64)
    }

    /// The number of usage rows in memory, from the metrics.
    pub async fn usage_rows(&self) -> anyhow::Result<usize> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.cloud.base_port() + 101)).await?;
        let request = "GET /metrics HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n";
        stream.write_all(request.as_bytes()).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let series = "nube_state_records{table=\"usage\"} ";
        let value = text.lines().find_map(|line| line.strip_prefix(series));
        Ok(value.context(series)?.parse::<f64>()? as usize)
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("the controller was not stopped: {error}");
        }
    }
}

/// Archive files are written as zeros, which stand for lost files.
fn write_backup(state: &State, path: &Path) -> anyhow::Result<()> {
    let mut data = codec::encode_snapshot(state);
    if !state.archives.is_empty() {
        let length = (data.len() as u64).to_le_bytes();
        data = [&[WITH_ARCHIVE][..], &length[..], &data[..]].concat();
        let files: u64 = state
            .archives
            .iter()
            .map(|archive| archive.file.size_bytes)
            .sum();
        data.resize(data.len() + usize::try_from(files)?, 0);
    }
    let header = BackupHeader {
        index: state.index,
        time_ms: state.time.0,
        state_hash: hex::encode(codec::state_hash(state)),
        size_bytes: data.len() as u64,
        sha256: hex::encode(Sha256::digest(&data)),
        term: 1,
        ..BackupHeader::default()
    };
    let mut writer = Writer::new(File::create(path)?, &header)?;
    writer.write(&data)?;
    writer.finish()?;
    Ok(())
}

/// An SSH host key, derived as in the controller's `auth/secret.rs`. `restore` checks it.
pub fn host_key(instance: InstanceId) -> anyhow::Result<String> {
    let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"nube/v1").extract(&SECRET);
    let id = instance.0.to_be_bytes();
    let info = [b"ssh-host-key\0".as_slice(), id.as_slice()];
    let mut seed = [0; 32];
    key.expand(&info, hkdf::HKDF_SHA256)
        .and_then(|okm| okm.fill(&mut seed))
        .map_err(|_| anyhow!("deriving a host key"))?;
    let private = PrivateKey::from(Ed25519Keypair::from_seed(&seed));
    Ok(private.public_key().to_openssh()?)
}
