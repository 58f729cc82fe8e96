//! Facts about the console's listener: the methods and paths that it serves.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::Result;

use super::Facts;
use crate::cluster::Cluster;
use crate::fixture::files;
use crate::https::{self, ORIGIN};

const METHODS: [&str; 3] = ["GET", "POST", "PUT"];
const NOT_FOUND: u16 = 404;
const METHOD_NOT_ALLOWED: u16 = 405;

/// `route METHOD PATH` for each path in the console's source that the running cluster serves, and
/// for its variant within a project.
pub fn facts(cluster: &Cluster) -> Result<Facts> {
    let source = cluster.programs.source.join("controller/console/src");
    let mut facts = Facts::new();
    for path in paths_in(&source)? {
        let in_project = format!("/p/{{project}}{}", path.trim_end_matches('/'));
        for path in [path, in_project] {
            for method in METHODS {
                let fact = format!("route {method} {path}");
                if is_served(cluster, &fact)? {
                    facts.insert(fact);
                }
            }
        }
    }
    Ok(facts)
}

/// Without a login, a page answers with the login form and an unknown path with "not found".
pub fn is_served(cluster: &Cluster, fact: &str) -> Result<bool> {
    let route = fact.trim_start_matches("route ");
    let (method, path) = route.split_once(' ').unwrap_or_default();
    let segments = path.split('/').map(|segment| match segment {
        _ if segment.starts_with('{') => "x",
        _ => segment,
    });
    let path = segments.collect::<Vec<_>>().join("/");
    let origin = format!("Origin: {ORIGIN}");
    let answer = https::request(cluster, &path, &["--request", method, "--header", &origin])?;
    Ok(![NOT_FOUND, METHOD_NOT_ALLOWED].contains(&answer.status))
}

fn paths_in(source: &Path) -> Result<BTreeSet<String>> {
    let mut paths = BTreeSet::new();
    for file in files(source)? {
        let text = fs::read_to_string(source.join(file))?;
        paths.extend(text.split('"').filter(is_path).map(str::to_owned));
    }
    Ok(paths)
}

/// Each segment must be a word, or a named parameter such as `{id}`.
fn is_path(literal: &&str) -> bool {
    let is_word = |word: &str| {
        let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
        !word.is_empty() && word.chars().all(is_allowed)
    };
    let is_segment = |segment: &str| {
        let parameter = segment
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        is_word(parameter.unwrap_or(segment))
    };
    let rest = literal.strip_prefix('/');
    rest.is_some_and(|rest| rest.is_empty() || rest.split('/').all(is_segment))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_literals_that_may_be_routes_are_tried() {
        for path in ["/", "/login", "/instances/{id}/log.txt"] {
            assert!(is_path(&path), "{path}");
        }
        for other in ["login", "//", "/a b", "/a?b=c", "/instances/{}", "/a/"] {
            assert!(!is_path(&other), "{other}");
        }
    }
}
