//! Reads the audit log.

use nube_proto::v1::{ListEventsRequest, ListEventsResponse};

use crate::Client;
use crate::error::Result;

/// The newest events of a query, newest first.
pub async fn newest(
    client: &Client,
    mut query: ListEventsRequest,
    count: usize,
) -> Result<ListEventsResponse> {
    let mut merged = ListEventsResponse::default();
    loop {
        let left = count.saturating_sub(merged.events.len());
        let page_max = nube_types::limits::PAGE_SIZE_MAX;
        query.page_size = u32::try_from(left).unwrap_or(page_max).min(page_max);
        let page = client.call("list events", query.clone()).await?;
        // Follow from the first page's revision, so that there is no gap.
        if merged.revision == 0 {
            merged.revision = page.revision;
        }
        merged.oldest_revision = page.oldest_revision;
        merged.events.extend(page.events);
        merged.events.truncate(count);
        if page.next_page_token.is_empty() || merged.events.len() >= count {
            return Ok(merged);
        }
        query.page_token = page.next_page_token;
    }
}
