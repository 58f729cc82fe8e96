//! What comes from outside: the lock file, licences, and `deny.toml`'s agreement
//! with both.

use anyhow::{Context, Result};
use nube_tidy::{assert_clean, licence, lock, packages, tree};

#[test]
fn the_lock_file_holds_nothing_denied() -> Result<()> {
    assert_clean(lock::check(&lock::load()?));
    Ok(())
}

#[test]
fn members_name_no_crate_that_only_others_may_bring() -> Result<()> {
    assert_clean(lock::check_direct(&packages::load()?));
    Ok(())
}

#[test]
fn every_licence_may_be_shipped() -> Result<()> {
    assert_clean(licence::check(&packages::load()?));
    Ok(())
}

#[test]
fn deny_toml_allows_the_same_licences() -> Result<()> {
    let path = tree::root().join("deny.toml");
    let text = std::fs::read_to_string(path).context("reading deny.toml")?;
    let allow = text
        .split("allow = [")
        .nth(1)
        .and_then(|rest| rest.split(']').next());
    let mut listed: Vec<&str> = allow
        .unwrap_or_default()
        .split('"')
        .skip(1)
        .step_by(2)
        .collect();
    let mut allowed = licence::ALLOWED.to_vec();
    listed.sort_unstable();
    allowed.sort_unstable();
    assert_eq!(
        listed, allowed,
        "deny.toml and tests/tidy/src/licence.rs differ"
    );
    Ok(())
}

#[test]
fn deny_toml_makes_the_same_exceptions() -> Result<()> {
    let path = tree::root().join("deny.toml");
    let text = std::fs::read_to_string(path).context("reading deny.toml")?;
    let ignored: Vec<&str> = text
        .lines()
        .filter(|line| line.contains("id = \"RUSTSEC-"))
        .collect();
    assert_eq!(
        ignored.len(),
        lock::EXCEPTIONS.len(),
        "as many here as there"
    );
    for (name, ..) in lock::EXCEPTIONS {
        let reason = format!("reason = \"{name} ");
        assert!(
            ignored.iter().any(|line| line.contains(&reason)),
            "{name} is not in deny.toml"
        );
    }
    Ok(())
}

#[test]
fn nube_features_depends_on_every_library() -> anyhow::Result<()> {
    let files = nube_tidy::tree::text_files()?;
    let text = |path| {
        files
            .iter()
            .find(|file| file.path == path)
            .map_or("", |file| &file.text)
    };
    let own = text("tests/features/Cargo.toml");
    let lines = files
        .iter()
        .filter(|file| file.path.ends_with("/Cargo.toml"))
        .flat_map(|file| file.text.lines());
    let libraries =
        lines.filter(|line| line.ends_with("{ workspace = true }") && !line.starts_with("nube-"));
    let missing =
        Vec::from_iter(libraries.filter(|line| !own.lines().any(|own_line| own_line == *line)));
    assert!(
        missing.is_empty(),
        "add {missing:?} to tests/features/Cargo.toml"
    );
    Ok(())
}
