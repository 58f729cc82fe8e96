//! Dynamic shell completion of resource names. The shell runs this program with COMPLETE set, and
//! it queries the cluster that the partial command line selects.

use std::ffi::{OsStr, OsString};

use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};

use crate::args::Global;
use crate::config::Contexts;
use crate::names;

/// Completes the names of one resource kind, such as `ssh_key`.
pub fn names(kind: &'static str) -> ArgValueCompleter {
    // This check is too slow for each start of this program.
    #[cfg(test)]
    assert!(
        crate::descriptors::List::for_kind(kind).is_some(),
        "no list of {kind}"
    );
    ArgValueCompleter::new(move |typed: &OsStr| query_cluster(kind, typed))
}

/// Completes context names without contacting a cluster.
pub fn contexts() -> ArgValueCompleter {
    ArgValueCompleter::new(|typed: &OsStr| {
        let read =
            Contexts::path(&|name| std::env::var_os(name)).and_then(|path| Contexts::read(&path));
        let contexts = read.unwrap_or_default();
        with_prefix(contexts.names().into_iter().map(str::to_owned), typed)
    })
}

fn query_cluster(kind: &str, typed: &OsStr) -> Vec<CompletionCandidate> {
    let global = global_options(std::env::args_os(), |name| std::env::var_os(name));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else {
        return Vec::new();
    };
    let names = runtime.block_on(names::list(&global, kind));
    with_prefix(names.into_iter(), typed)
}

fn with_prefix(names: impl Iterator<Item = String>, typed: &OsStr) -> Vec<CompletionCandidate> {
    let typed = typed.to_string_lossy();
    let safe = |name: &String| !name.is_empty() && !name.contains(char::is_control);
    names
        .filter(|name| safe(name) && name.starts_with(&*typed))
        .map(CompletionCandidate::new)
        .collect()
}

/// Extracts the flags that select a cluster from a partial command line, which clap cannot parse.
fn global_options(
    line: impl Iterator<Item = OsString>,
    env: impl Fn(&str) -> Option<OsString>,
) -> Global {
    let words: Vec<String> = line
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    // The last occurrence of a flag wins, and any of them overrides the variable.
    let value = |flag: &str, variable: &str| {
        let mut last_value = env(variable).and_then(|value| value.into_string().ok());
        for (at, word) in words.iter().enumerate() {
            match word.strip_prefix(flag) {
                Some("") => last_value = words.get(at + 1).cloned().or(last_value),
                Some(rest) => last_value = rest.strip_prefix('=').map(str::to_owned).or(last_value),
                None => {}
            }
        }
        last_value.filter(|value| !value.is_empty())
    };
    Global {
        context: value("--context", "NUBE_CONTEXT"),
        project: value("--project", "NUBE_PROJECT"),
        config: value("--config", "NUBE_CONFIG").map(Into::into),
        dir: value("--dir", "NUBE_DIR").map(Into::into),
        ..Global::default()
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_unfinished_line_selects_the_cloud() {
        let line = "cloudctl -- cloudctl --context work launch --project=web mic";
        let env = |name: &str| (name == "NUBE_PROJECT").then(|| OsString::from("other"));
        let global = global_options(line.split(' ').map(OsString::from), env);
        assert_eq!(global.context.as_deref(), Some("work"));
        assert_eq!(global.project.as_deref(), Some("web"));
        let global = global_options(["cloudctl".into(), "--dir".into()].into_iter(), env);
        assert_eq!(
            (global.dir, global.project.as_deref()),
            (None, Some("other"))
        );
    }

    #[test]
    fn candidates_begin_as_typed_and_are_harmless() {
        let names = ["web", "web-1", "db", "web\u{1b}[2J", ""].map(str::to_owned);
        let found = with_prefix(names.into_iter(), OsStr::new("we"));
        let found: Vec<_> = found.iter().map(|c| c.get_value()).collect();
        assert_eq!(found, ["web", "web-1"]);
    }
}
