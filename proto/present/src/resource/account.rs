//! Customers: projects with their balance and debt.

use nube_proto::v1::Account;

use crate::text::or_dash;
use crate::view::{Fields, Tone, Value, View};

/// Keeps those whose name or legal name has the text, debtors first and then by name.
pub fn select(all: &mut Vec<Account>, search: &str) {
    let search = search.trim().to_lowercase();
    let has = |text: &str| text.to_lowercase().contains(&search);
    all.retain(|it| {
        (!it.deleted || it.open_nanos > 0) && (has(&it.project_name) || has(&it.buyer_name))
    });
    all.sort_by_cached_key(|it| (it.overdue_nanos == 0, it.project_name.to_lowercase()));
}

impl View for Account {
    const NONE: &str = "no customers; `cloudctl invite EMAIL --new-project NAME` adds one";

    fn columns(&self, _: u64) -> Fields {
        let id = if self.deleted { "" } else { &self.project_id };
        Fields::of(
            "PROJECT",
            Value::link(&self.project_name, "customer", id).detail(&self.buyer_name),
        )
        .with("+BUYER", or_dash(&self.buyer_name))
        .with("STATE", self.summary())
        .with(">BALANCE", Value::money(self.balance_nanos))
        .with(">UNPAID", Value::money(self.open_nanos))
        .with(">OVERDUE", Value::money(self.overdue_nanos))
    }

    fn summary(&self) -> Value {
        match self {
            it if it.deleted => Value::new("deleted", Tone::Neutral),
            it if !it.suspension.is_empty() => Value::new("suspended", Tone::Bad),
            it if !it.pending_buyer.is_empty() => {
                Value::new("VAT change to approve", Tone::Warning)
            }
            it if it.overdue_nanos > 0 => Value::new("overdue", Tone::Warning),
            _ => Value::new("active", Tone::Good),
        }
    }
}
