//! Best-effort lookup of resource names for completion and "did you mean" hints.

use std::time::Duration;

use crate::args::Global;
use crate::descriptors::List;

/// A longer wait would make the shell feel stuck.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// One page is enough for suggestions.
const NAMES_MAX: u32 = nube_types::limits::PAGE_SIZE_MAX;

/// The names of one resource kind; empty on any error.
pub async fn list(global: &Global, kind: &str) -> Vec<String> {
    let global = Global {
        timeout: Some(LOOKUP_TIMEOUT),
        // An unknown --project must not prevent listing projects.
        project: global.project.clone().filter(|_| kind != "project"),
        ..global.clone()
    };
    let (Some(list), Ok(client)) = (List::for_kind(kind), crate::client::open(&global)) else {
        return Vec::new();
    };
    let names = client.retry("list", |link| list.names(link, NAMES_MAX));
    let names = tokio::time::timeout(LOOKUP_TIMEOUT, names).await;
    names.ok().and_then(Result::ok).unwrap_or_default()
}

/// The closest name by edit distance, if one is close enough.
pub fn nearest<'a>(typed: &str, names: &'a [String]) -> Option<&'a str> {
    // A third of the letters may be wrong, but never most of a short name.
    let mistakes_max = (typed.chars().count() / 3).clamp(1, 4);
    let distance = |name: &'a String| (strsim::damerau_levenshtein(typed, name), name.as_str());
    let (mistakes, name) = names.iter().map(distance).min()?;
    (mistakes <= mistakes_max && name != typed).then_some(name)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_typing_error_is_near_and_another_word_is_not() {
        let names = ["web", "web-1", "database", "mail"].map(str::to_owned);
        assert_eq!(nearest("wbe", &names), Some("web"));
        assert_eq!(nearest("datbase", &names), Some("database"));
        assert_eq!(nearest("cache", &names), None);
        assert_eq!(nearest("x", &names), None);
        assert_eq!(nearest("web", &[]), None);
    }
}
