//! The billing calls that `cloudctl` and the console share.

use std::time::Duration;

use nube_proto::v1::billing_service_client::BillingServiceClient as Service;
use nube_proto::v1::budget_service_client::BudgetServiceClient;
use nube_proto::v1::{
    BillVerification, GetReportRequest, ListAccountsRequest, ListAccountsResponse, Report,
    VerifyBillRequest,
};

use crate::error::Result;
use crate::{Client, pages};

/// A report over all projects and months reads the whole archive.
const REPORT_MAX: Duration = Duration::from_secs(300);
/// A verification replays the log.
const VERIFY_MAX: Duration = Duration::from_secs(600);

pub async fn report(client: &Client, request: GetReportRequest) -> Result<Report> {
    let get = |link| {
        let request = request.clone();
        async move { Service::new(link).get_report(request).await }
    };
    client.call_slow("bill report", REPORT_MAX, get).await
}

pub async fn verify(client: &Client) -> Result<BillVerification> {
    let verify = |link| async move { Service::new(link).verify_bill(VerifyBillRequest {}).await };
    client.call_slow("bill verify", VERIFY_MAX, verify).await
}

/// All accounts, or that of one project.
pub async fn accounts(client: &Client, project_id: &str) -> Result<ListAccountsResponse> {
    let request = ListAccountsRequest {
        project_id: project_id.to_owned(),
        ..ListAccountsRequest::default()
    };
    Ok(pages!(client, "list accounts", BudgetServiceClient.list_accounts(request) -> accounts))
}
