//! Records the fixtures of a release. `cargo xtask release-fixtures COMMIT` runs this program.

use anyhow::{Context, Result};
use nube_release_tests::fixture;

fn main() -> Result<()> {
    let commit = std::env::args().nth(1).context("name a commit")?;
    fixture::record(&commit)?;
    println!("Add this to RELEASES in tests/releases/tests/releases/main.rs:");
    println!("(\"{commit}\", \"{}\"),", fixture::checksum(&commit)?);
    Ok(())
}
