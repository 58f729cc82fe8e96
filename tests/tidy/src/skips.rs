//! No silent skips: a test with a missing prerequisite fails or is reported as ignored, and
//! every test file is compiled.

use crate::finding::Finding;
use crate::rust_text::RustText;
use crate::tree::TextFile;

/// This crate: its samples contain what it forbids.
const OWN_FOLDER: &str = "tests/tidy/";
/// The script whose line `SUITES=(…)` names the suites.
const TEST_COMMAND: &str = "tests/run";
/// The requirements that the runner detects.
const NEEDS: &[&str] = &["/dev/kvm", "CAP_SYS_RESOURCE", "micromamba"];
/// The crates whose ignored tests start clusters.
const WITH_CLUSTERS: &[&str] = &[
    "tests/billing/",
    "tests/cluster/",
    "tests/e2e/",
    "tests/releases/",
    "tests/runner/",
    "tests/stock/",
];
/// How many of those plain `tests/run` may have. It stays quick only if the list stays short.
const SCENARIOS_MAX: usize = 14;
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

/// The suites that the test command offers.
pub fn suites(files: &[TextFile]) -> Vec<&str> {
    let script = files.iter().filter(|file| file.path == TEST_COMMAND);
    let mut lines = script.flat_map(|file| file.text.lines());
    let list = lines.find_map(|line| line.strip_prefix("SUITES=(")?.strip_suffix(')'));
    list.unwrap_or_default().split_whitespace().collect()
}

/// Checks one Rust file for printed skips and for `#[ignore]` without a known reason.
pub fn check(file: &TextFile, suites: &[&str]) -> Vec<Finding> {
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
            let advice = "assert the prerequisite, or use `#[ignore = \"LEVEL; needs …\"]`";
            findings.push(Finding::new(&file.path, *line, "silent-skip", what, advice));
        }
    }
    for (line, _) in (1..).zip(&code).filter(|(_, c)| c.contains("#[ignore")) {
        let reason = parts.literals.iter().find(|(at, _)| *at == line);
        if !reason.is_some_and(|(_, reason)| is_known(reason, suites)) {
            let what = "`#[ignore]` without a known reason";
            let advice = format!(
                "write `tests/run`, `CI` or `suite NAME` with one of {suites:?}, then perhaps \
                 `; needs` and one of {NEEDS:?}; or start with `helper: `"
            );
            findings.push(Finding::new(&file.path, line, "ignore", what, advice));
        }
    }
    findings
}

fn is_known(reason: &str, suites: &[&str]) -> bool {
    let (level, need) = match reason.split_once("; needs ") {
        Some((level, need)) => (level, Some(need)),
        None => (reason, None),
    };
    let is_level = match level.strip_prefix("suite ") {
        Some(suite) => suites.contains(&suite),
        None => level == "tests/run" || level == "CI",
    };
    reason.starts_with("helper: ") || is_level && need.is_none_or(|need| NEEDS.contains(&need))
}

/// Fails if plain `tests/run` has too many tests with clusters.
pub fn too_many_scenarios(files: &[TextFile]) -> Option<Finding> {
    let has_clusters = |file: &&TextFile| {
        let mut folders = WITH_CLUSTERS.iter();
        folders.any(|folder| file.path.starts_with(folder))
    };
    let lines = files
        .iter()
        .filter(has_clusters)
        .flat_map(|file| file.text.lines());
    let is_scenario = |line: &&str| line.trim().starts_with("#[ignore = \"tests/run");
    let scenarios = lines.filter(is_scenario).count();
    (scenarios > SCENARIOS_MAX).then(|| {
        let what = format!("{scenarios} tests with clusters, at most {SCENARIOS_MAX}");
        let advice = "give the new one, or one that it replaces, the level `CI`";
        Finding::new(TEST_COMMAND, 0, "scenarios", what, advice)
    })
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
        let findings = check(&file("a/src/b.rs", text), &["site"]);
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
        let with = |reason: &str| rules(&format!("#[ignore = \"{reason}\"]\n"));
        for bad in ["flaky", "suite sight", "needs /dev/kvm", "CI; needs a GPU"] {
            assert_eq!(with(bad), ["ignore"], "{bad}");
        }
        for good in [
            "tests/run",
            "CI; needs /dev/kvm",
            "suite site",
            "helper: why",
        ] {
            assert!(with(good).is_empty(), "{good}");
        }
    }

    #[test]
    fn the_suites_are_those_of_the_test_command() {
        let files = [file(TEST_COMMAND, "set -e\nSUITES=(site stock)\n")];
        assert_eq!(suites(&files), ["site", "stock"]);
    }

    #[test]
    fn only_tests_with_clusters_count_as_scenarios() {
        let tests = |count| "#[ignore = \"tests/run\"]\n".repeat(count);
        let is_found = |path, count| too_many_scenarios(&[file(path, &tests(count))]).is_some();
        assert!(is_found("tests/e2e/tests/e2e/a.rs", SCENARIOS_MAX + 1));
        assert!(!is_found("tests/e2e/tests/e2e/a.rs", SCENARIOS_MAX));
        assert!(!is_found("agent/src/a.rs", SCENARIOS_MAX + 1));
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
