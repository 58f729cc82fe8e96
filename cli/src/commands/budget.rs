//! The `budget` and `credit` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::Result;
use nube_present::budget::{in_force, runway, threshold};
use nube_proto::v1::budget_service_client::BudgetServiceClient as Service;
use nube_proto::v1::{
    AddCreditRequest, Budget, BudgetAction, BudgetThreshold, GetBudgetRequest, SetBudgetRequest,
    SetPrepaidRequest,
};

use self::args::{Budget as Verb, Credit};
use super::App;
use crate::output::table::{Fields, Style};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let budget = match verb {
        Verb::Show => get(&client).await?,
        Verb::Delete => set(&client, 0, Vec::new()).await?,
        Verb::Set(args) => {
            let warn = args.warn.into_iter().map(|it| (it, BudgetAction::Warn));
            let refuse = args.refuse.map(|it| (it, BudgetAction::Refuse));
            let stop = args.stop.map(|it| (it, BudgetAction::Stop));
            let threshold = |(percent, action): (u32, BudgetAction)| BudgetThreshold {
                percent,
                action: action.into(),
                reached: false,
            };
            let thresholds = warn.chain(refuse).chain(stop).map(threshold);
            set(&client, args.monthly, thresholds.collect()).await?
        }
    };
    app.output.message(&budget, |style| view(style, &budget))
}

pub async fn credit(app: &App, verb: Credit) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let request_id = client.request_id();
    let sign = if matches!(verb, Credit::Remove(_)) {
        -1
    } else {
        1
    };
    let budget = match verb {
        Credit::Show => get(&client).await?,
        Credit::Add(args) | Credit::Remove(args) => {
            let request = AddCreditRequest {
                request_id,
                amount_nanos: sign * args.amount,
                granted: args.granted,
                note: args.note.unwrap_or_default(),
            };
            call!(client, "credit", Service.add_credit(request))?
        }
        Credit::Prepaid { mode } => {
            let prepaid = mode == "on";
            let request = SetPrepaidRequest {
                request_id,
                prepaid,
            };
            call!(client, "credit", Service.set_prepaid(request))?
        }
    };
    app.output.message(&budget, |style| view(style, &budget))
}

async fn get(client: &Client) -> Result<Budget> {
    call!(client, "budget", Service.get_budget(GetBudgetRequest {}))
}

async fn set(
    client: &Client,
    monthly_nanos: i64,
    thresholds: Vec<BudgetThreshold>,
) -> Result<Budget> {
    let request = SetBudgetRequest {
        request_id: client.request_id(),
        monthly_nanos,
        thresholds,
    };
    call!(client, "budget", Service.set_budget(request))
}

fn view(style: Style, budget: &Budget) -> String {
    let money = |nanos| format!("{} {}", style.money(nanos), budget.currency);
    let mut fields = Fields::default();
    fields.add("month", &budget.month);
    fields.add("spent", money(budget.spent_nanos));
    fields.add("forecast", money(budget.forecast_nanos));
    fields.add("per hour", money(budget.cost_nanos_per_hour));
    match budget.monthly_nanos {
        0 => fields.add("budget", "none"),
        monthly => fields.add("budget", money(monthly)),
    }
    for one in &budget.thresholds {
        fields.add("", threshold(one));
    }
    let (paid, granted) = (budget.paid_credit_nanos, budget.granted_credit_nanos);
    if budget.prepaid || (paid, granted) != (0, 0) {
        let mode = if budget.prepaid { ", prepaid" } else { "" };
        let credit = format!("{} paid, {} granted{mode}", money(paid), money(granted));
        fields.add("credit", credit);
        fields.add("balance", money(budget.balance_nanos));
    }
    fields.add(
        "funds",
        budget.runway.as_ref().map(runway).unwrap_or_default(),
    );
    fields.add("limit", in_force(budget));
    fields.render()
}
