//! Every relative link in a Markdown file leads to a file, and to a heading if it names one.

use crate::finding::Finding;
use crate::tree::TextFile;

pub fn check(files: &[TextFile]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for file in files.iter().filter(|file| file.path.ends_with(".md")) {
        let own_anchors = anchors(&file.text);
        for (at, line) in prose(&file.text) {
            let targets = line
                .split("](")
                .skip(1)
                .filter_map(|rest| rest.split(')').next());
            for target in targets.filter(|target| !target.contains(':')) {
                let is_good = match target.split_once('#') {
                    Some(("", anchor)) => own_anchors.iter().any(|own| own == anchor),
                    Some((path, anchor)) => exists(files, &resolve(&file.path, path), Some(anchor)),
                    None => exists(files, &resolve(&file.path, target), None),
                };
                if !is_good {
                    let what = format!("`{target}` does not exist");
                    findings.push(Finding::new(
                        &file.path,
                        at + 1,
                        "link",
                        what,
                        "fix the link",
                    ));
                }
            }
        }
    }
    findings
}

fn exists(files: &[TextFile], path: &str, anchor: Option<&str>) -> bool {
    files
        .iter()
        .any(|file| match (file.path.strip_prefix(path), anchor) {
            (Some(""), Some(anchor)) => anchors(&file.text).iter().any(|own| own == anchor),
            (Some(rest), None) => rest.is_empty() || rest.starts_with('/'),
            _ => false,
        })
}

fn resolve(from: &str, target: &str) -> String {
    let mut path: Vec<&str> = from.split('/').collect();
    path.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(path.pop()),
            name => path.push(name),
        }
    }
    path.join("/")
}

/// The lines outside code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_code = false;
    text.lines().enumerate().filter(move |(_, line)| {
        in_code ^= line.trim_start().starts_with("```");
        !in_code
    })
}

/// As GitHub derives them from headings.
fn anchors(text: &str) -> Vec<String> {
    let headings = prose(text).filter(|(_, line)| line.starts_with('#'));
    let anchor = |(_, line): (usize, &str)| {
        let title = line
            .trim_start_matches('#')
            .trim()
            .to_lowercase()
            .replace(' ', "-");
        title.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    };
    headings.map(anchor).collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn missing_files_and_headings_are_found() {
        let file = |path: &str, text: &str| TextFile {
            path: path.to_owned(),
            text: text.to_owned(),
        };
        let links = "# Own\n[a](../b.md#the-up-command) [b](#own) [c](../d) [d](https://x/y)\n\
                     [e](b.md) [f](../b.md#comment) [g](#other)\n```\n[h](none)\n```\n";
        let files = [
            file("d/a.md", links),
            file("b.md", "## The `up` command\n```sh\n# comment\n```\n"),
        ];
        let lines: Vec<usize> = check(&files).iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [3, 3, 3]);
    }
}
