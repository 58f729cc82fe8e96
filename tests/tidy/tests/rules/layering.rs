//! Crates depend only on what the layering allows.

use anyhow::Result;
use nube_tidy::{assert_clean, folders, layering, packages};

#[test]
fn crates_follow_the_layering() -> Result<()> {
    assert_clean(layering::check(&packages::load()?, packages::built)?);
    Ok(())
}

#[test]
fn no_folder_depends_on_one_that_depends_on_it() -> Result<()> {
    assert_clean(folders::check(&packages::load()?));
    Ok(())
}
