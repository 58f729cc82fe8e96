//! Finds, lists and exports invoices and drafts.

use nube_billing::invoice::InvoiceNumber;
use nube_billing::statement::Charge;
use nube_billing::{UsageInterval, UtcMonth};
use nube_proto::v1;
use nube_state::billing::invoice::{self, Invoice};
use nube_state::billing::ledger::{self, Ledger};
use nube_state::identity::child;
use nube_state::{Kind, State, TrafficUsage};
use nube_types::ProjectId;
use nube_types::limits::MESSAGE_BYTES_MAX;
use prost::Message;
use tonic::Status;

use crate::archive::Reader;
use crate::auth::Caller;
use crate::wire::convert::{billing, invoice as convert};
use crate::wire::{field, page, status};

/// A page is about 1.5 MiB, well below the limit of one message.
const EXPORT_ROWS_PER_PAGE: usize = 10_000;
/// An export numbers its project's rows from 0, and each child's from the next multiple of this.
const POSITIONS_PER_PROJECT: usize = 1 << 40;

pub fn number(text: &str) -> Result<InvoiceNumber, Status> {
    let bad = |_| status::invalid("number", "an invoice number such as INV-000042");
    text.parse().map_err(bad)
}

/// The month that a reference names, if it is not a number.
fn month(state: &State, reference: &str) -> Option<UtcMonth> {
    let is_draft = reference.eq_ignore_ascii_case("draft");
    let current = is_draft.then(|| UtcMonth::containing(state.time));
    current.or_else(|| reference.parse().ok())
}

/// Finds an issued invoice by its number, or the caller's latest one for a month.
fn find_issued(reader: &Reader<'_>, caller: &Caller, reference: &str) -> Result<Invoice, Status> {
    let invoice = match (month(reader.state, reference), reference.parse()) {
        (Some(month), _) => {
            let invoices = reader.invoices(Some(caller.project), Some(month), 0);
            let mut invoices = invoices.collect::<Result<Vec<_>, _>>()?.into_iter();
            invoices.rfind(|invoice| !invoice.document.is_credit_note())
        }
        (None, Ok(number @ InvoiceNumber(first))) => {
            let only = (!caller.sees_all_projects()).then_some(caller.project);
            let invoice = reader.invoices(only, None, first).next().transpose()?;
            invoice.filter(|invoice| invoice.document.number == number)
        }
        (None, Err(_)) => {
            let rule = "a number such as INV-000042, a month such as 2026-11, or `draft`";
            return Err(status::invalid("invoice", rule));
        }
    };
    invoice.ok_or_else(|| status::not_found(Kind::Invoice, reference))
}

pub fn get(reader: &Reader<'_>, caller: &Caller, reference: &str) -> Result<v1::Invoice, Status> {
    let state = reader.state;
    match month(state, reference).and_then(|month| invoice::draft(state, caller.project, month)) {
        Some(draft) => Ok(convert::draft(&draft)),
        None => {
            find_issued(reader, caller, reference).map(|invoice| convert::issued(state, &invoice))
        }
    }
}

/// Invoices with their positions, which are numbers or, for drafts, the digits of project ids.
type Positioned<'a> = Box<dyn Iterator<Item = Result<(u64, v1::Invoice), Status>> + 'a>;

/// Returns the month's drafts that have lines, starting at the project whose id is `first`.
fn drafts(state: &State, only: Option<ProjectId>, month: UtcMonth, first: u64) -> Positioned<'_> {
    let start = only.map_or(first, |only| only.0.max(first));
    let is_wanted = |project: &ProjectId| only.is_none_or(|only| only == *project);
    // A project may have a one-off charge, and no usage.
    let charged = state
        .accounts
        .range_from(ProjectId(start))
        .map(|account| account.project);
    let used = ledger::projects(state, ProjectId(start)).take_while(is_wanted);
    let projects = std::collections::BTreeSet::from_iter(used.chain(charged.take_while(is_wanted)))
        .into_iter();
    // A child's usage is on its parent's draft.
    let projects = projects
        .filter(move |project| only.is_some() || child::parent_of(state, *project).is_none());
    let drafts = projects.filter_map(move |project| invoice::draft(state, project, month));
    let drafts = drafts.filter(|draft| !draft.lines.is_empty());
    Box::new(drafts.map(|draft| Ok((draft.project.0, convert::draft(&draft)))))
}

pub fn list(
    reader: &Reader<'_>,
    only: Option<ProjectId>,
    request: &v1::ListInvoicesRequest,
) -> Result<v1::ListInvoicesResponse, Status> {
    let state = reader.state;
    let size = field::page_size(request.page_size)?;
    let first = page::after(&request.page_token)?.unwrap_or(0);
    let month = (!request.month.is_empty()).then(|| field::month("month", &request.month));
    let invoices = match (request.drafts, month.transpose()?) {
        (true, month) => drafts(
            state,
            only,
            month.unwrap_or(UtcMonth::containing(state.time)),
            first,
        ),
        (false, month) => {
            let shown =
                |invoice: Invoice| (invoice.document.number.0, convert::issued(state, &invoice));
            Box::new(
                reader
                    .invoices(only, month, first)
                    .map(move |invoice| invoice.map(shown)),
            )
        }
    };
    let mut response = v1::ListInvoicesResponse {
        revision: state.index,
        ..v1::ListInvoicesResponse::default()
    };
    let mut bytes = 0;
    for next in invoices {
        let (position, invoice) = next?;
        if request.unpaid && invoice.open_nanos() == 0 {
            continue;
        }
        if response.invoices.len() == size || bytes > MESSAGE_BYTES_MAX / 2 {
            response.next_page_token = page::encode(&position);
            break;
        }
        bytes += invoice.encoded_len();
        response.invoices.push(invoice);
    }
    Ok(response)
}

pub fn export(
    reader: &mut Reader<'_>,
    caller: &Caller,
    request: &v1::ExportInvoiceUsageRequest,
) -> Result<v1::InvoiceUsage, Status> {
    let invoice = find_issued(reader, caller, &request.invoice)?;
    let document = &invoice.document;
    if document.is_credit_note() {
        let text = format!(
            "{} is a credit note; export the invoice that it credits",
            document.number
        );
        return Err(status::precondition("CREDIT_NOTE", text));
    }
    // The rows of a sealed month are fixed, so a page token is just a position.
    let position: usize = page::after(&request.page_token)?.unwrap_or(0);
    let project_index = position / POSITIONS_PER_PROJECT;
    let skipped = position % POSITIONS_PER_PROJECT;
    let children = document.children().map(|(child, _)| child);
    let projects = Vec::from_iter(std::iter::once(document.project).chain(children));
    let project = projects.get(project_index);
    let project = *project.ok_or_else(|| status::invalid("page_token", "not of this invoice"))?;
    let month = document.month;
    let (rows, has_more) = reader.ledger(project, month.start(), |ledger| {
        usage(ledger, month, skipped)
    })?;
    let next_position = match has_more {
        true => position + EXPORT_ROWS_PER_PAGE,
        false => (project_index + 1) * POSITIONS_PER_PROJECT,
    };
    let mut response = v1::InvoiceUsage::default();
    if next_position / POSITIONS_PER_PROJECT < projects.len() {
        response.next_page_token = page::encode(&next_position);
    }
    if project != document.project {
        response.children.push(rows);
        return Ok(response);
    }
    let state = reader.state;
    let version = |version| billing::price_version(state, version, Some(project));
    Ok(v1::InvoiceUsage {
        invoice: Some(convert::issued(state, &invoice)),
        prices: state.prices.during(month).iter().map(version).collect(),
        intervals: rows.intervals,
        traffic: rows.traffic,
        ..response
    })
}

/// Returns one page of a project's usage, and whether more follows. All intervals come first, and
/// then the traffic rows.
fn usage(ledger: Ledger<'_>, month: UtcMonth, skipped: usize) -> (v1::ChildUsage, bool) {
    let state = ledger.state;
    let overlaps = |interval: &&UsageInterval| {
        interval.start < month.end() && interval.end.is_none_or(|end| end >= month.start())
    };
    let intervals: Vec<_> = ledger.intervals().into_iter().filter(overlaps).collect();
    let mut traffic: Vec<_> = ledger
        .traffic()
        .filter(|row| row.month() == month)
        .collect();
    traffic.sort_by_key(|row| (row.instance, row.day, row.price_version));
    let end = skipped.saturating_add(EXPORT_ROWS_PER_PAGE);
    let traffic_rows_in_first = |count: usize| count.saturating_sub(intervals.len());
    let rows = traffic
        .iter()
        .take(traffic_rows_in_first(end))
        .skip(traffic_rows_in_first(skipped));
    let row = |row: &&TrafficUsage| v1::TrafficUsage {
        instance_id: row.instance.to_string(),
        day: row.row().day.to_string(),
        price_version: row.price_version,
        bytes_out: row.bytes_out,
    };
    let runs = intervals.iter().take(end).skip(skipped);
    let mut items = ledger.recount(month).into_iter();
    let waiver = items.find(|item| item.charge == Charge::SpendingLimit);
    let page = v1::ChildUsage {
        project_id: ledger.project.to_string(),
        waived_nanos: waiver.map_or(0, |item| -item.exact.0),
        intervals: runs.map(|run| billing::interval(state, run)).collect(),
        traffic: rows.map(row).collect(),
    };
    (page, end < intervals.len() + traffic.len())
}
