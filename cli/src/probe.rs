//! Entry points to the parsers. Used only by `tests/fuzz` and `tests/e2e`.

use std::path::Path;

use clap::CommandFactory;

use crate::config::{Contexts, Profile};

/// Parses a command line, and runs nothing.
pub fn command_line(words: &[String]) -> Result<(), clap::Error> {
    let command = crate::ignoring_case(crate::args::Cli::command());
    command.try_get_matches_from(words).map(drop)
}

/// The keys that `ssh-key import` would send for this file.
pub fn public_keys(file: &[u8]) -> Vec<String> {
    nube_tls::ssh_key::read(file).unwrap_or_default()
}

/// Parses `text` as a `client.toml` and as a contexts file.
pub fn client_files(text: &str) {
    if let Ok(profile) = toml::from_str::<Profile>(text)
        && let Ok(settled) = profile.validate("probe", Path::new("/"))
    {
        assert!(!settled.endpoints.is_empty());
        let _ = settled.credentials();
        let _ = settled.proof();
    }
    if let Ok(read) = toml::from_str::<Contexts>(text) {
        let written = toml::to_string(&read).expect("what was read can be written");
        assert_eq!(toml::from_str::<Contexts>(&written).ok(), Some(read));
    }
}
