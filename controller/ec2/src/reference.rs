//! Generates the table of actions in the manual, and checks that it is current.

use std::fmt::Write;

use crate::actions::{self, Work};

const MARK: &str = "<!-- The rest of this page is generated. -->\n";

fn tables() -> Result<String, std::fmt::Error> {
    let mut text = String::from("\n## Actions\n\n| Action | Differences |\n|---|---|\n");
    for action in actions::all() {
        let service = match action.service {
            "ec2" => String::new(),
            other => format!("{other}:"),
        };
        writeln!(text, "| `{service}{}` | {} |", action.name, action.note)?;
    }
    text += "\n## Filters\n\n| Action | Filters |\n|---|---|\n";
    for action in actions::all() {
        let Work::List(listing, _) = action.work else {
            continue;
        };
        let names = listing
            .filters
            .split_whitespace()
            .filter_map(|filter| filter.split('=').next());
        let tags = ["tag:KEY", "tag-key", "tag-value"]
            .into_iter()
            .filter(|_| listing.has_tags);
        let names: Vec<_> = names.chain(tags).map(|name| format!("`{name}`")).collect();
        if !names.is_empty() {
            writeln!(text, "| `{}` | {} |", action.name, names.join(", "))?;
        }
    }
    Ok(text)
}

#[test]
fn the_reference_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/ec2.md");
    let page = std::fs::read_to_string(path).expect("the page");
    let (head, documented) = page.split_once(MARK).expect("the mark");
    let tables = tables().expect("text");
    match std::env::var_os("UPDATE_EXPECT") {
        Some(_) => std::fs::write(path, [head, MARK, &tables].concat()).expect("the page"),
        None => assert_eq!(
            documented, tables,
            "run `UPDATE_EXPECT=1 cargo test -p nube-ec2`"
        ),
    }
}
