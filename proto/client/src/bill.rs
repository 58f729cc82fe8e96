//! The billing calls that `cloudctl` and the console share.

use std::time::Duration;

use nube_proto::v1::{
    BillVerification, GetReportRequest, ListAccountsRequest, ListAccountsResponse, Report,
    VerifyBillRequest,
};

use crate::Client;
use crate::error::Result;

/// A report over all projects and months reads the whole archive.
const REPORT_MAX: Duration = Duration::from_secs(300);
/// A verification replays the log.
const VERIFY_MAX: Duration = Duration::from_secs(600);

pub async fn report(client: &Client, request: GetReportRequest) -> Result<Report> {
    client.slow(REPORT_MAX).call("bill report", request).await
}

pub async fn verify(client: &Client) -> Result<BillVerification> {
    let request = VerifyBillRequest {};
    client.slow(VERIFY_MAX).call("bill verify", request).await
}

/// All accounts, or that of one project.
pub async fn accounts(client: &Client, project_id: &str) -> Result<ListAccountsResponse> {
    let request = ListAccountsRequest {
        project_id: project_id.to_owned(),
        ..ListAccountsRequest::default()
    };
    client.all("list accounts", request).await
}
