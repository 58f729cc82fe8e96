//! Gives a trial cluster ports for `expose` and names for `publish`.

use std::fs::File;
use std::path::Path;

use nube_client::Client;
use nube_client::error::{Context, Result};

use super::layout::LocalCluster;
use crate::commands::network::uplink;
use crate::output::progress::warn;

/// With the default base port, the proxy has port 8100, below the consoles' ports.
const PROXY_PORT_OFFSET: u16 = 999;

/// Makes each offer once per cluster, so that what the operator removes stays removed.
pub async fn ways_in(client: &Client, dir: &Path, cluster: &LocalCluster) {
    let ports = uplink::offer_ports(client, cluster.first_node());
    if let Err(error) = once(&dir.join("ports-offered"), ports).await {
        warn(&format!(
            "no ports are offered for `expose`: {}",
            error.render().trim_end()
        ));
    }
    let names =
        uplink::offer_local_names(client, cluster.base_port.saturating_add(PROXY_PORT_OFFSET));
    if let Err(error) = once(&dir.join("names-offered"), names).await {
        warn(&format!(
            "no names are offered for `publish`: {}",
            error.render().trim_end()
        ));
    }
}

/// Runs `offer` unless the file `mark` exists, and creates that file when it has succeeded.
async fn once(mark: &Path, offer: impl Future<Output = Result<()>>) -> Result<()> {
    if !mark.exists() {
        offer.await?;
        File::create(mark).context(format!("creating `{}`", mark.display()))?;
    }
    Ok(())
}
