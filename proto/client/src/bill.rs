//! The billing calls that take longer than others.

use std::time::Duration;

use nube_proto::v1::billing_service_client::BillingServiceClient as Service;
use nube_proto::v1::{BillVerification, GetReportRequest, Report, VerifyBillRequest};

use crate::Client;
use crate::error::Result;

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
