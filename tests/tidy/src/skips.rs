//! No silent skips: a test with a missing prerequisite fails or is reported as ignored, and
//! every test file is compiled.

use crate::finding::Finding;
use crate::rust_text::RustText;
use crate::tree::TextFile;

/// This crate: its samples contain what it forbids.
const OWN_FOLDER: &str = "tests/tidy/";
/// How a reason for `#[ignore]` starts. `cargo xtask programs` decides by it when the test runs.
const REASONS: &[&str] = &["long: ", "needs ", "helper: "];
/// Test programs with one module per file. Cargo does not notice a file that is not declared.
const PROGRAMS: &[&str] = &["tests/e2e/tests/e2e/", "tests/cluster/tests/cluster/"];

/// Checks one Rust file for printed skips and for `#[ignore]` without a known reason.
#[must_use]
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

/// Finds the files of a test program that its `main.rs` does not declare.
#[must_use]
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
        assert!(rules("#[ignore = \"long: boots Debian\"]\n").is_empty());
        assert!(rules("#[ignore = \"needs /dev/kvm\"]\n").is_empty());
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
