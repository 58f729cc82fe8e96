//! `image publish`, `unpublish`, `share` and `unshare`.

use nube_client::Client;
use nube_client::error::Result;
use nube_present::text::escape;
use nube_proto::v1::{Image, SetImagePublicRequest, SetImageShareRequest};

use super::args::Recipient;
use crate::commands::App;

pub async fn set_public(app: &App, client: &Client, image: String, public: bool) -> Result<()> {
    let request = SetImagePublicRequest {
        request_id: client.request_id(),
        image: image.clone(),
        public,
    };
    let what = if public { "publish" } else { "unpublish" };
    let changed = client.call(&format!("{what} image"), request).await?;
    app.output.message(&changed, |_| match public {
        true => format!("{} is public\n", title(&changed)),
        false => format!("{} is not public any more\n", escape(&image)),
    })
}

pub async fn set_share(
    app: &App,
    client: &Client,
    image: String,
    Recipient { with, children }: Recipient,
    shared: bool,
) -> Result<()> {
    let request = SetImageShareRequest {
        request_id: client.request_id(),
        image: image.clone(),
        project: with.clone().unwrap_or_default(),
        shared,
        children,
    };
    let what = if shared { "share" } else { "unshare" };
    let changed = client.call(&format!("{what} image"), request).await?;
    let with = escape(with.as_deref().unwrap_or("each child project"));
    app.output.message(&changed, |_| match shared {
        true => format!(
            "{} is shared with {with}, and in its `cloudctl image list`\n",
            title(&changed)
        ),
        false => format!("{} is not shared with {with} any more\n", escape(&image)),
    })
}

/// Name and version, which shows the version that a plain name resolved to.
fn title(image: &Image) -> String {
    escape(format!("{} {}", image.name, image.version).trim_end())
}
