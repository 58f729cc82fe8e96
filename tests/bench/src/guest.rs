//! Compiles the programs in `guest/`.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Links statically, so that the program runs in any guest of this architecture.
pub fn compile(name: &str, scratch: &Path) -> anyhow::Result<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("guest/{name}.rs"));
    let program = scratch.join(name);
    let mut rustc = Command::new("rustc");
    rustc.args(["--edition", "2024", "-C", "target-feature=+crt-static"]);
    rustc.args(["-C", "opt-level=3", "-C", "strip=symbols"]);
    nube_harness::run(rustc.arg(source).arg("-o").arg(&program))?.ok()?;
    Ok(program)
}
