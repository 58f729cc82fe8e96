//! The compiled test programs of the workspace, and the tests in each.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::process;

/// What the tests of a package start on the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// A process or two; some need root, QEMU and the micro image
    Unit,
    /// Clusters of real processes
    Clouds,
    /// Clusters with guests; the guest images must have been built
    Guests,
    /// A stock Debian host in a VM
    Stock,
}

const PACKAGES: [(&str, Kind); 5] = [
    ("nube-billing-tests", Kind::Clouds),
    ("nube-cluster-tests", Kind::Clouds),
    ("nube-e2e", Kind::Guests),
    ("nube-release-tests", Kind::Guests),
    ("nube-stock-tests", Kind::Stock),
];

impl Kind {
    fn of_package(name: &str) -> Self {
        let found = PACKAGES.iter().find(|(package, _)| *package == name);
        found.map_or(Self::Unit, |(_, kind)| *kind)
    }
}

#[derive(Debug)]
pub struct Program {
    /// `PACKAGE TARGET`.
    pub name: String,
    pub kind: Kind,
    pub executable: PathBuf,
    directory: PathBuf,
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

    /// Removes the cluster that a test has in `home`, if any.
    pub fn remove_cluster(&self, home: &Path) -> Result<()> {
        let cluster = home.join("cell");
        if !cluster.exists() {
            return Ok(());
        }
        // Test programs are in `deps`, one level below the binaries.
        let binaries = self.executable.ancestors().nth(2);
        let mut down = Command::new(binaries.context("find cloudctl")?.join("cloudctl"));
        down.arg("--dir").arg(&cluster).env("HOME", home);
        process::capture(down.args(["down", "--purge", "--yes"]))
            .with_context(|| format!("remove `{}`", cluster.display()))
            .map(drop)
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

/// Builds the test programs of these kinds, or of all if there is none, and what they start. The
/// libraries get the same features as in the build of `tests/run`, so nothing is compiled again.
pub fn build(root: &Path, kinds: &[Kind]) -> Result<Vec<Program>> {
    let cargo = |verb: &str| {
        let mut command = Command::new(env::var_os("CARGO").unwrap_or(OsString::from("cargo")));
        command
            .current_dir(root)
            .args([verb, "--profile=test", "--locked", "--quiet"]);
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
    if kinds.is_empty() || kinds.contains(&Kind::Unit) {
        command.arg("--workspace");
    } else {
        let packages = PACKAGES.iter().filter(|(_, kind)| kinds.contains(kind));
        command.arg("--package=nube-features");
        command.args(packages.map(|(name, _)| format!("--package={name}")));
    }
    let mut programs = programs(&process::capture_text(&mut command)?)?;
    programs.retain(|program| kinds.is_empty() || kinds.contains(&program.kind));
    Ok(programs)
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
                kind: Kind::of_package(&package),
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
    use crate::workspace;

    #[test]
    fn test_programs_are_distinguished_from_other_artifacts() -> Result<()> {
        let manifest = workspace::root()?.join("tests/e2e/Cargo.toml");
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
        assert_eq!(found[0].kind, Kind::Guests);
        assert_eq!(found[0].directory, workspace::root()?.join("tests/e2e"));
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
            name: "xtask xtask".to_owned(),
            kind: Kind::Unit,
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
