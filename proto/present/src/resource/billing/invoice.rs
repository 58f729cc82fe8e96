//! Invoices and credit notes in a list. [`crate::invoice`] has the documents.

use nube_proto::v1::Invoice;

use crate::invoice::{signed, title};
use crate::text::or_dash;
use crate::view::{Fields, Tone, Value, View};

pub fn status(invoice: &Invoice) -> Value {
    match crate::invoice::status(invoice) {
        (text, None) => Value::new(text, Tone::Neutral),
        (text, Some(true)) => Value::new(text, Tone::Good),
        (text, Some(false)) => Value::new(text, Tone::Warning),
    }
}

impl View for Invoice {
    const NONE: &str = "no invoices; `cloudctl invoice show` shows this month's draft";

    fn columns(&self, _: u64) -> Fields {
        let number = Value::link(or_dash(&self.number), "invoice", &self.number);
        let signed = |nanos| Value::from(signed(self, nanos)).with_currency(&self.currency);
        Fields::new("NUMBER", number.detail(title(self)))
            .with("MONTH", &self.month)
            .with("-PROJECT", &self.project_name)
            .with("*>NET", signed(self.net_nanos))
            .with(">TOTAL", signed(self.gross_nanos))
            .with("-", &self.currency)
            .with("STATUS", status(self))
            .with("*ISSUED", &self.issue_day)
    }
}
