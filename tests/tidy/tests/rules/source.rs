//! Applies the rules about files to the whole repository.

use anyhow::Result;
use nube_tidy::{
    assert_clean, glossary, layout, limits, links, methods, shape, skips, text, tree, words,
};

#[test]
fn files_and_functions_keep_their_shape() -> Result<()> {
    assert_clean(tree::rust_files()?.iter().flat_map(shape::check).collect());
    Ok(())
}

#[test]
fn pure_crates_use_no_banned_word() -> Result<()> {
    let files = tree::rust_files()?;
    let crates = words::PURE_CRATES.iter().chain(words::SEEDED_CRATES);
    for krate in crates.chain(words::PURE_FILES) {
        let found = files.iter().any(|file| file.path.starts_with(krate));
        assert!(found, "no Rust file in {krate}: has the crate moved?");
    }
    assert_clean(files.iter().flat_map(words::check).collect());
    Ok(())
}

#[test]
fn no_stray_notes_shells_or_machine_paths() -> Result<()> {
    assert_clean(tree::text_files()?.iter().flat_map(text::check).collect());
    Ok(())
}

#[test]
fn pure_crates_have_their_own_clippy_file() -> Result<()> {
    let files = tree::text_files()?;
    for krate in words::PURE_CRATES.iter().chain(words::SEEDED_CRATES) {
        let path = krate.replace("src/", ".clippy.toml");
        assert!(
            files.iter().any(|file| file.path == path),
            "{path} is missing"
        );
    }
    Ok(())
}

#[test]
fn no_test_is_skipped_silently() -> Result<()> {
    let files = tree::rust_files()?;
    let mut findings = skips::undeclared(&files);
    let text_files = tree::text_files()?;
    let suites = skips::suites(&text_files);
    findings.extend(files.iter().flat_map(|file| skips::check(file, &suites)));
    findings.extend(skips::too_many_scenarios(&files));
    assert_clean(findings);
    Ok(())
}

#[test]
fn directories_and_imports_follow_the_layout() -> Result<()> {
    assert_clean(tree::text_files()?.iter().flat_map(layout::check).collect());
    Ok(())
}

#[test]
fn text_follows_the_glossary() -> Result<()> {
    assert_clean(
        tree::text_files()?
            .iter()
            .flat_map(glossary::check)
            .collect(),
    );
    Ok(())
}

#[test]
fn links_lead_somewhere() -> Result<()> {
    assert_clean(links::check(&tree::text_files()?));
    Ok(())
}

#[test]
fn the_randomized_test_knows_every_mutation() -> Result<()> {
    assert_clean(methods::check(&tree::text_files()?));
    Ok(())
}

#[test]
fn new_fields_of_commands_have_a_cluster_version() -> Result<()> {
    let mut files = tree::text_files()?;
    assert_clean(nube_tidy::logged::check(&files));

    let is_media =
        |file: &&mut tree::TextFile| file.path.ends_with("state/src/compute/instance/media.rs");
    let media = files.iter_mut().find(is_media).expect("the module");
    let head = "pub struct ChangeMedia {";
    // `version.rs` names `options`, but as a field of other types.
    let fields = "#[n(98)]\npub forgotten: bool,\n#[n(99)]\npub options: bool,";
    media.text = media.text.replace(head, &format!("{head}\n{fields}"));
    assert_eq!(nube_tidy::logged::check(&files).len(), 2);
    Ok(())
}

#[test]
fn the_guides_print_the_limits_of_the_code() -> Result<()> {
    let misprinted = limits::misprinted(&tree::text_files()?).map_err(anyhow::Error::msg)?;
    assert!(misprinted.is_empty(), "{misprinted:#?}");
    Ok(())
}

#[test]
fn the_page_of_limits_is_up_to_date() -> Result<()> {
    let page = limits::render(&tree::text_files()?).map_err(anyhow::Error::msg)?;
    nube_golden::check(tree::root().join(limits::PAGE), &page);
    Ok(())
}
