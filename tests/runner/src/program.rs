//! The compiled test programs of the workspace, and the tests in each.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use nube_os::process;
use serde::Deserialize;

/// The packages whose ignored tests start clusters, hosts or other long commands.
const WITH_CLUSTERS: [&str; 6] = [
    "nube-billing-tests",
    "nube-cluster-tests",
    "nube-e2e",
    "nube-release-tests",
    "nube-runner",
    "nube-stock-tests",
];

#[derive(Debug)]
pub struct Program {
    /// `PACKAGE TARGET`.
    pub name: String,
    pub has_clusters: bool,
    pub executable: PathBuf,
    pub directory: PathBuf,
}

#[derive(Debug)]
pub struct Test {
    pub name: String,
    /// The reason in its `#[ignore]`, empty if that has none.
    pub ignored: Option<String>,
}

impl Program {
    /// Starts the program in the same way as `cargo test` does.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.executable);
        command
            .current_dir(&self.directory)
            .env("CARGO_MANIFEST_DIR", &self.directory);
        command
    }

    pub fn tests(&self) -> Result<Vec<Test>> {
        let ignored = self.list(&["--ignored"])?;
        // The list has no reasons. They are printed by a run of only the ignored tests,
        // which executes none of them.
        let run = match ignored.is_empty() {
            true => String::new(),
            false => process::capture_text(self.command().arg("--exact").args(&ignored))?,
        };
        let tests = self.list(&[])?.into_iter().map(|name| Test {
            ignored: ignored.contains(&name).then(|| reason(&run, &name)),
            name,
        });
        Ok(tests.collect())
    }

    fn list(&self, options: &[&str]) -> Result<Vec<String>> {
        let text = process::capture_text(self.command().arg("--list").args(options))?;
        let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(str::to_owned).collect())
    }
}

fn reason(run: &str, test: &str) -> String {
    let prefix = format!("test {test} ... ignored, ");
    let reason = run.lines().find_map(|line| line.strip_prefix(&prefix));
    reason.unwrap_or_default().to_owned()
}

/// The parts of cargo's JSON messages that matter here.
#[derive(Deserialize)]
struct Message {
    manifest_path: Option<PathBuf>,
    target: Option<Target>,
    profile: Option<Profile>,
    executable: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Builds all test programs, or only those with clusters, and the programs that they start. The
/// libraries get the same features as in the quick start's build, so none is compiled again.
pub fn build(root: &Path, every_program: bool) -> Result<Vec<Program>> {
    let profile = own_profile()?;
    let cargo = |verb: &str| {
        let mut command = Command::new(env::var_os("CARGO").unwrap_or(OsString::from("cargo")));
        command.current_dir(root);
        command.args([verb, "--locked", "--quiet", "--profile", &profile]);
        command
    };
    let binaries = [
        "--bin=cloudctl",
        "--bin=cloud-controller",
        "--bin=cloud-agent",
        "--bin=nube-example",
    ];
    process::run(cargo("build").arg("--workspace").args(binaries))?;
    let mut command = cargo("test");
    command.args(["--no-run", "--message-format=json-render-diagnostics"]);
    if every_program {
        command.arg("--workspace");
    } else {
        command.arg("--package=nube-features");
        command.args(WITH_CLUSTERS.map(|name| format!("--package={name}")));
    }
    programs(&process::capture_text(&mut command)?)
}

/// The cargo profile that this runner was built with, which names its directory.
fn own_profile() -> Result<String> {
    let runner = env::current_exe()?;
    let directory = runner.parent().and_then(Path::file_name);
    let directory = directory.context("the runner is in no directory")?;
    Ok(match directory.to_string_lossy().as_ref() {
        "debug" => "dev".to_owned(),
        profile => profile.to_owned(),
    })
}

fn programs(messages: &str) -> Result<Vec<Program>> {
    let mut programs = Vec::new();
    for line in messages.lines().filter(|line| line.starts_with('{')) {
        let message: Message = serde_json::from_str(line).context("read cargo's messages")?;
        let (Some(manifest), Some(target), Some(profile), Some(executable)) = (
            message.manifest_path,
            message.target,
            message.profile,
            message.executable,
        ) else {
            continue;
        };
        if profile.test {
            let package = package_name(&manifest)?;
            programs.push(Program {
                name: format!("{package} {}", target.name),
                has_clusters: WITH_CLUSTERS.contains(&package.as_str()),
                executable,
                directory: manifest.parent().unwrap_or(&manifest).to_owned(),
            });
        }
    }
    programs.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(programs)
}

/// cargo's messages contain only an opaque id for the package, so its name is read from
/// the manifest.
fn package_name(manifest: &Path) -> Result<String> {
    let text = std::fs::read_to_string(manifest)
        .with_context(|| format!("read `{}`", manifest.display()))?;
    let name = text.lines().find_map(|line| line.strip_prefix("name = "));
    let name = name.with_context(|| format!("`{}` has no name", manifest.display()))?;
    Ok(name.trim_matches('"').to_owned())
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_harness::workspace;

    #[test]
    fn test_programs_are_distinguished_from_other_artifacts() -> Result<()> {
        let manifest = workspace().join("tests/e2e/Cargo.toml");
        let line = |name: &str, test: bool| {
            format!(
                r#"{{"reason":"compiler-artifact","manifest_path":"{}","target":{{"name":"{name}"}},"profile":{{"test":{test}}},"executable":"/x/{name}"}}"#,
                manifest.display()
            )
        };
        let other = r#"{"reason":"build-finished","success":true}"#;
        let text = [line("e2e", true), line("probe", false), other.to_owned()].join("\n");
        let found = programs(&text)?;
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].name, "nube-e2e e2e");
        assert!(found[0].has_clusters);
        assert_eq!(found[0].directory, workspace().join("tests/e2e"));
        Ok(())
    }

    #[test]
    #[ignore = "helper: a sample for the next test"]
    fn sample() {
        panic!("listing must not run an ignored test");
    }

    /// Reads this very program, so that a change in libtest's output is noticed.
    #[test]
    fn tests_are_listed_with_the_reason_for_ignoring_them() -> Result<()> {
        let program = Program {
            name: "nube-runner nube-runner".to_owned(),
            has_clusters: false,
            executable: env::current_exe()?,
            directory: env::current_dir()?,
        };
        let tests = program.tests()?;
        let reason = |end: &str| {
            let test = tests.iter().find(|test| test.name.ends_with(end));
            test.map(|test| test.ignored.as_deref())
        };
        let sample = Some("helper: a sample for the next test");
        assert_eq!(reason("program::test::sample"), Some(sample));
        assert_eq!(reason("_for_ignoring_them"), Some(None));
        Ok(())
    }
}
