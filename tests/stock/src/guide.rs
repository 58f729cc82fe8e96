//! Runs the commands of the install guide, taken from its text.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::host::Host;
use crate::paths;
use crate::process::run;

const GUIDE: &str = "docs/operations/install.md";
/// A section may build images under emulation.
const SECTION_LIMIT: Duration = Duration::from_secs(1500);
const IMAGES: [&str; 3] = ["micro", "micro-container", "cache"];

/// The `sh` blocks under a heading of the guide.
pub fn commands(heading: &str) -> Result<String> {
    commands_of(GUIDE, heading)
}

/// Returns the `sh` blocks under a heading of any page of the manual.
pub fn commands_of(page: &'static str, heading: &str) -> Result<String> {
    let text = fs::read_to_string(nube_harness::workspace().join(page)).context(page)?;
    let commands = extract(&text, heading);
    ensure!(!commands.is_empty(), "{page}: no commands in \"{heading}\"");
    Ok(commands)
}

fn extract(text: &str, heading: &str) -> String {
    let mut commands = String::new();
    let mut in_section = false;
    let mut language = None;
    for line in text.lines() {
        if let Some(info) = line.strip_prefix("```") {
            language = language.is_none().then_some(info);
        } else if language.is_none() && line.starts_with('#') {
            in_section = line.trim_start_matches('#').trim() == heading;
        } else if in_section && language == Some("sh") {
            commands.extend([line, "\n"]);
        }
    }
    commands
}

/// Runs commands in one shell, and prints each with its start time and its output.
pub fn transcript(host: &Host, commands: &str) -> Result<()> {
    let script = format!("exec 2>&1; PS4='+ [$SECONDS s] '; set -x\n{commands}");
    println!("{}", host.try_run_for(&script, SECTION_LIMIT)?.success()?);
    Ok(())
}

pub fn first_host(host: &mut Host) -> Result<()> {
    transcript(host, &commands("The first host")?)
}

pub fn first_instances(host: &mut Host) -> Result<()> {
    transcript(host, &commands("The first instances")?)
}

/// Only the guide's `apt-get` commands, for a host that does not simply run `init`.
pub fn install_package(host: &mut Host) -> Result<()> {
    let all = commands("The first host")?;
    let apt: Vec<&str> = all.lines().filter(|line| line.starts_with("apt")).collect();
    ensure!(!apt.is_empty(), "{GUIDE} installs no package");
    transcript(host, &apt.join("\n"))
}

/// Fills the cache of `cloudctl image build`, so that the host needs no network.
pub fn seed_images(host: &mut Host) -> Result<()> {
    seed(host, &paths::images(), &IMAGES)
}

/// Copies these entries of a directory into the host's image cache.
pub fn seed(host: &Host, directory: &Path, entries: &[&str]) -> Result<()> {
    let archive = host.scratch("images.tar");
    let mut tar = Command::new("tar");
    tar.arg("-cSf").arg(&archive).arg("-C").arg(directory);
    run(tar.args(entries))
        .context("run `cargo xtask image micro` and `cargo xtask image micro-container`")?;
    host.upload(&archive, "images.tar")?;
    fs::remove_file(&archive)?;
    host.run("mkdir -p /var/cache/nube/images; tar -xf images.tar -C /var/cache/nube/images")?;
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_shell_blocks_of_the_section_are_commands() {
        let text = "## A\n```sh\n# comment\none\n```\n```\noutput\n```\n```sh\ntwo\n```\n\
                    ## B\n```sh\nthree\n```\n";
        assert_eq!(extract(text, "A"), "# comment\none\ntwo\n");
        assert_eq!(extract(text, "C"), "");
    }
}
