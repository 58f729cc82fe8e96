//! The programs that Nube needs to run and to be built, and the Debian packages that
//! contain them. The list itself is `deploy/needs.txt`, so that shell scripts can read
//! it too: on an empty machine no program of ours is compiled yet.

use std::env;
use std::path::{Path, PathBuf};

/// `deploy/needs.txt`.
pub const LIST: &str = include_str!("../../../../deploy/needs.txt");
/// `deploy/install-packages`, for machines without a checkout.
pub const INSTALLER: &str = include_str!("../../../../deploy/install-packages");

/// What a package is needed for: the first column of the list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// Running a cloud, or a part of it.
    Host,
    /// Compiling Nube.
    Build,
    /// Making guest images and Debian packages.
    Image,
    /// Making full Debian systems and bootable disks.
    System,
    /// Running plain `tests/run`.
    Test,
    /// Running the further tests of CI, and the suites.
    Ci,
    /// Running `tests/lint`.
    Lint,
}

/// A package in the list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Need {
    pub needed_for: Use,
    /// Name of the package in Debian.
    pub package: &'static str,
    /// Programs, or absolute paths of files, that exist if the package is installed.
    pub proofs: Vec<&'static str>,
    /// Completes the sentence "it is needed because it …".
    pub purpose: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    pub proof: &'static str,
    pub package: &'static str,
    pub purpose: &'static str,
}

/// The list, in the order of the file. Lines that cannot be read are left out here, and
/// a test of this module refuses them.
pub fn all() -> impl Iterator<Item = Need> {
    LIST.lines().filter_map(parse)
}

/// Parses a line of the form `USE PACKAGE PROOF,PROOF PURPOSE`.
fn parse(line: &'static str) -> Option<Need> {
    let mut rest = line;
    let mut next_word = || {
        let (word, after) = rest.trim_start().split_once(' ')?;
        rest = after;
        Some(word)
    };
    let needed_for = match next_word()? {
        "host" => Use::Host,
        "build" => Use::Build,
        "image" => Use::Image,
        "system" => Use::System,
        "test" => Use::Test,
        "ci" => Use::Ci,
        "lint" => Use::Lint,
        _ => return None,
    };
    let package = next_word()?;
    let proofs = next_word()?.split(',').collect();
    Some(Need {
        needed_for,
        package,
        proofs,
        purpose: rest.trim(),
    })
}

/// The programs and files that this machine lacks for the given uses.
pub fn missing(uses: &[Use]) -> Vec<Missing> {
    let needed = all().filter(|need| uses.contains(&need.needed_for));
    let lacks = needed.flat_map(|need| {
        let absent = need.proofs.into_iter().filter(|proof| !is_installed(proof));
        absent.map(move |proof| Missing {
            proof,
            package: need.package,
            purpose: need.purpose,
        })
    });
    lacks.collect()
}

/// The command that installs what is missing for these uses. A plain `apt-get install` may remove
/// packages, and follows recommendations as far as a kernel.
pub fn install_command(uses: &[Use]) -> String {
    let use_names = uses
        .iter()
        .map(|purpose| format!("{purpose:?}").to_lowercase());
    format!(
        "cloudctl install-packages {}",
        use_names.collect::<Vec<_>>().join(" ")
    )
}

/// Returns whether a file, given by its absolute path, or a program exists on this machine.
fn is_installed(proof: &str) -> bool {
    match proof.starts_with('/') {
        true => Path::new(proof).exists(),
        false => find(proof).is_some(),
    }
}

/// Finds a program in `PATH` or in the system directories, which are not in the `PATH`
/// of ordinary users.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .chain(["/usr/sbin", "/sbin"].map(PathBuf::from))
        .map(|directory| directory.join(program))
        .find(|candidate| candidate.is_file())
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn every_line_of_the_list_is_understood() {
        let lines = LIST
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with('#'));
        for line in lines.clone() {
            let need = parse(line).unwrap_or_else(|| panic!("not understood: {line}"));
            assert!(!need.purpose.is_empty(), "no purpose: {line}");
        }
        assert_eq!(lines.count(), all().count());
    }

    #[test]
    fn programs_and_files_are_found() {
        assert!(find("no-such-program-anywhere").is_none());
        assert!(is_installed("sh") && is_installed("/etc") && !is_installed("/etc/no/such/file"));
        let command = install_command(&[Use::Host, Use::Image]);
        assert_eq!(command, "cloudctl install-packages host image");
    }
}
