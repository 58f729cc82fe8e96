//! No silent skips: a test with a missing prerequisite fails or is reported as ignored, and
//! every test file is compiled.

use crate::finding::Finding;
use crate::rust_text::RustText;
use crate::tree::TextFile;

/// This crate: its samples contain what it forbids.
const OWN_FOLDER: &str = "tests/tidy/";
/// How a reason for `#[ignore]` starts. `cargo xtask programs` decides by it when the test runs.
const REASONS: &[&str] = &["suite ", "helper: "];
/// The requirements that `cargo xtask programs` detects. It skips a test with any other.
const NEEDS: &[&str] = &[
    "needs /dev/kvm",
    "needs CAP_SYS_RESOURCE",
    "needs micromamba",
];
/// The crates of its kinds `clouds` and `guests`.
const WITH_CLUSTERS: &[&str] = &[
    "tests/billing/",
    "tests/cluster/",
    "tests/e2e/",
    "tests/releases/",
];
/// Test programs with one module per file. Cargo does not notice a file that is not declared.
const PROGRAMS: &[&str] = &[
    "controller/billing/tests/rating/",
    "controller/state/tests/state/",
    "scheduler/tests/placement/",
    "tests/cluster/tests/cluster/",
    "tests/e2e/tests/e2e/",
    "tests/history/tests/checkers/",
    "tests/releases/tests/releases/",
    "tests/tidy/tests/rules/",
];
const SUITES: &str = "tests/suites.sh";

/// Checks one Rust file for printed skips and for `#[ignore]` without a known reason.
pub fn check(file: &TextFile) -> Vec<Finding> {
    if file.path.starts_with(OWN_FOLDER) {
        return Vec::new();
    }
    let parts = RustText::of(&file.text);
    let code: Vec<&str> = parts.code.lines().collect();
    let mut findings = Vec::new();
    for (line, literal) in &parts.literals {
        // rustfmt may move the literal to the line after the macro's name.
        let mut near = code.iter().take(*line).rev().take(2);
        let is_printed = near.any(|code| code.contains("println!(") || code.contains("print!("));
        if is_printed && literal.to_lowercase().starts_with("skip") {
            let what = format!("a test passes after printing `{literal}`");
            let advice = "assert the prerequisite, or use `#[ignore = \"needs …\"]`";
            findings.push(Finding::new(&file.path, *line, "silent-skip", what, advice));
        }
    }
    for (line, _) in (1..).zip(&code).filter(|(_, c)| c.contains("#[ignore")) {
        let reason = parts.literals.iter().find(|(at, _)| *at == line);
        if !reason.is_some_and(|(_, reason)| is_known(reason)) {
            let what = "`#[ignore]` without a known reason";
            let advice = format!("give one of {NEEDS:?}, or start with one of {REASONS:?}");
            findings.push(Finding::new(&file.path, line, "ignore", what, advice));
        }
    }
    findings
}

fn is_known(reason: &str) -> bool {
    NEEDS.contains(&reason) || REASONS.iter().any(|start| reason.starts_with(start))
}

/// Whether the suite runs the kind of tests that the file at `path` has.
fn suite_runs(script: &str, name: &str, path: &str) -> bool {
    let Some((_, rest)) = script.split_once(&format!("\nsuite_{name}() {{")) else {
        return false;
    };
    let body = rest.split("\nsuite_").next().unwrap_or_default();
    if path.starts_with("tests/stock/") {
        return body.contains("on_stock_hosts") || body.contains("stock_tests");
    }
    let has_clusters = WITH_CLUSTERS.iter().any(|it| path.starts_with(it));
    body.contains("own_tests") && (has_clusters || body.contains("kinds+=(unit)"))
}

fn suite_name(line: &str) -> Option<&str> {
    line.strip_prefix("#[ignore = \"suite ")?.split('"').next()
}

/// Finds the tests whose suite does not run them, and tests on stock hosts that name no suite.
pub fn without_suite(files: &[TextFile]) -> Vec<Finding> {
    let script = files.iter().find(|file| file.path == SUITES);
    let script = script.map_or("", |file| &file.text);
    let mut findings = Vec::new();
    for file in files
        .iter()
        .filter(|file| !file.path.starts_with(OWN_FOLDER))
    {
        let needs_suite = file.path.starts_with("tests/stock/tests/");
        let lines: Vec<&str> = file.text.lines().map(str::trim).collect();
        for (index, &text) in lines.iter().enumerate() {
            let is_test = text == "#[test]" || text.starts_with("#[tokio::test");
            let next = lines.get(index + 1).copied().and_then(suite_name);
            let what = match suite_name(text) {
                Some(name) if !suite_runs(script, name, &file.path) => {
                    format!("the suite `{name}` runs no tests of this crate")
                }
                None if needs_suite && is_test && next.is_none() => {
                    "a test on stock hosts names no suite on its next line".to_owned()
                }
                _ => continue,
            };
            let advice = format!("name a suite of {SUITES} that runs this kind of test");
            findings.push(Finding::new(&file.path, index + 1, "suite", what, advice));
        }
    }
    findings
}

/// Finds the files of a test program that its `main.rs` does not declare.
pub fn undeclared(files: &[TextFile]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for folder in PROGRAMS {
        let path = format!("{folder}main.rs");
        let main = files.iter().find(|file| file.path == path);
        let main = main.map_or("", |file| &file.text);
        let modules = files.iter().filter_map(|file| {
            let module = file.path.strip_prefix(folder)?.strip_suffix(".rs")?;
            (module != "main" && !module.contains('/')).then_some((file, module))
        });
        for (file, module) in modules {
            let declaration = format!("mod {module};");
            if !main.lines().any(|line| line == declaration) {
                let what = "its tests are never compiled";
                let advice = format!("add `{declaration}` to {path}");
                findings.push(Finding::new(&file.path, 0, "undeclared", what, advice));
            }
        }
    }
    findings
}

#[cfg(test)]
mod test {
    use super::*;

    fn file(path: &str, text: &str) -> TextFile {
        TextFile {
            path: path.to_owned(),
            text: text.to_owned(),
        }
    }

    fn rules(text: &str) -> Vec<&'static str> {
        let findings = check(&file("a/src/b.rs", text));
        findings.iter().map(|finding| finding.rule).collect()
    }

    #[test]
    fn a_printed_skip_is_found() {
        for bad in [
            "println!(\"skipped: needs root\");",
            "eprintln!(\n    \"Skipping: no {QEMU}\"\n);",
        ] {
            assert_eq!(rules(bad), ["silent-skip"], "{bad}");
        }
        for good in [
            "// println!(\"skipped\");",
            "debug!(\"skipped an unknown message\");",
            "println!(\"3 passed, 1 skipped\");",
        ] {
            assert!(rules(good).is_empty(), "{good}");
        }
    }

    #[test]
    fn an_ignored_test_gives_a_known_reason() {
        assert_eq!(rules("#[ignore]\n"), ["ignore"]);
        assert_eq!(rules("#[ignore = \"flaky\"]\n"), ["ignore"]);
        assert_eq!(rules("#[ignore = \"long: boots Debian\"]\n"), ["ignore"]);
        assert_eq!(rules("#[ignore = \"needs a GPU\"]\n"), ["ignore"]);
        assert_eq!(rules("#[ignore = \"needs /dev/kvm too\"]\n"), ["ignore"]);
        assert!(rules("#[ignore = \"suite debian\"]\n").is_empty());
        assert!(rules("#[ignore = \"needs /dev/kvm\"]\n").is_empty());
    }

    fn lines_without_suite(path: &str, text: &str) -> Vec<usize> {
        let script = "\nsuite_vms() { own_tests; }\nsuite_moves() { kinds+=(unit); own_tests; }\n\
                      suite_kvm() { stock_tests; }\nsuite_stock() { on_stock_hosts; }\n\
                      suite_mutants() { mutate; }\n";
        let findings = without_suite(&[file(SUITES, script), file(path, text)]);
        findings.iter().map(|finding| finding.line).collect()
    }

    #[test]
    fn a_suite_must_exist_and_run_the_kind_of_its_tests() {
        let names = ["vms", "moves", "kvm", "stock", "mutants", "move"];
        let tests = names.map(|it| format!("#[ignore = \"suite {it}\"]\n"));
        let lines = |path: &str| lines_without_suite(path, &tests.concat());
        assert_eq!(lines("agent/src/a.rs"), [1, 3, 4, 5, 6]);
        assert_eq!(lines("tests/e2e/tests/e2e/a.rs"), [3, 4, 5, 6]);
        assert_eq!(lines("tests/stock/tests/a.rs"), [1, 2, 5, 6]);
    }

    #[test]
    fn a_test_on_stock_hosts_must_name_a_suite() {
        let text = "#[test]\nfn a() {}\n#[test]\n#[ignore = \"suite kvm\"]\nfn b() {}\n";
        assert_eq!(lines_without_suite("tests/stock/tests/a.rs", text), [1]);
        assert!(lines_without_suite("tests/stock/src/a.rs", text).is_empty());
    }

    #[test]
    fn a_test_file_that_is_not_declared_is_found() {
        let files = [
            file("tests/e2e/tests/e2e/main.rs", "mod old;\n// mod new;\n"),
            file("tests/e2e/tests/e2e/old.rs", ""),
            file("tests/e2e/tests/e2e/old/part.rs", ""),
            file("tests/e2e/tests/e2e/new.rs", ""),
        ];
        let found: Vec<_> = undeclared(&files).into_iter().map(|f| f.file).collect();
        assert_eq!(found, ["tests/e2e/tests/e2e/new.rs"]);
    }
}
