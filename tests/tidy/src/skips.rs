//! No silent skips: a test with a missing prerequisite fails or is reported as ignored, and
//! every test file is compiled.

use crate::finding::Finding;
use crate::rust_text::RustText;
use crate::tree::TextFile;

/// This crate: its samples contain what it forbids.
const OWN_FOLDER: &str = "tests/tidy/";
/// How a reason for `#[ignore]` starts. `cargo xtask programs` decides by it when the test runs.
const REASONS: &[&str] = &["suite ", "needs ", "helper: "];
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
        if !reason.is_some_and(|(_, reason)| REASONS.iter().any(|r| reason.starts_with(r))) {
            let what = "`#[ignore]` without a known reason";
            let advice = format!("give a reason that starts with one of {REASONS:?}");
            findings.push(Finding::new(&file.path, line, "ignore", what, advice));
        }
    }
    findings
}

/// Finds the tests that name a suite which does not run them.
pub fn without_suite(files: &[TextFile]) -> Vec<Finding> {
    let script = files.iter().find(|file| file.path == SUITES);
    let script = script.map_or("", |file| &file.text);
    let runs_its_tests = |name: &str| {
        let (_, rest) = script.split_once(&format!("\nsuite_{name}() {{"))?;
        let body = rest.split("\nsuite_").next()?;
        ["own_tests", "on_stock_hosts", "stock_tests"]
            .iter()
            .find(|it| body.contains(*it))
    };
    let mut findings = Vec::new();
    for file in files
        .iter()
        .filter(|file| !file.path.starts_with(OWN_FOLDER))
    {
        for (line, text) in (1..).zip(file.text.lines()) {
            let name = text.trim().strip_prefix("#[ignore = \"suite ");
            let name = name.map(|it| it.trim_end_matches("\"]"));
            if let Some(name) = name.filter(|name| runs_its_tests(name).is_none()) {
                let what =
                    format!("the test is in neither the gate nor a suite: `{name}` runs none");
                let advice = format!("name a suite of {SUITES}");
                findings.push(Finding::new(&file.path, line, "suite", what, advice));
            }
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
        assert!(rules("#[ignore = \"suite debian\"]\n").is_empty());
        assert!(rules("#[ignore = \"needs /dev/kvm\"]\n").is_empty());
    }

    #[test]
    fn a_suite_must_exist_and_run_its_tests() {
        let script = "\nsuite_moves() { own_tests; }\nsuite_mutants() { mutate; }\n";
        let tests = ["moves", "mutants", "move"].map(|it| format!("#[ignore = \"suite {it}\"]\n"));
        let files = [file(SUITES, script), file("a.rs", &tests.concat())];
        let lines = Vec::from_iter(without_suite(&files).into_iter().map(|it| it.line));
        assert_eq!(lines, [2, 3]);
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
