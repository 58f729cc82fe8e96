//! The three programs and the guest images of one version: the current one, or a release
//! that is built from git.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_harness::{clean_command, run, workspace};

pub const NAMES: [&str; 3] = ["cloudctl", "cloud-controller", "cloud-agent"];

#[derive(Debug, Clone)]
pub struct Programs {
    pub source: PathBuf,
    binaries: PathBuf,
    pub images: PathBuf,
}

impl Programs {
    /// For tests only: their programs are in `deps`, one level below the binaries.
    pub fn current() -> Result<Self> {
        let own = std::env::current_exe()?;
        let binaries = own.ancestors().nth(2).context("find the binaries")?;
        let is_built = NAMES.iter().all(|name| binaries.join(name).exists());
        ensure!(is_built, "needs the programs: run `cargo build`");
        Ok(Self {
            source: workspace(),
            binaries: binaries.to_owned(),
            images: workspace().join("target/images"),
        })
    }

    /// Builds the release and its images in `target/releases/COMMIT`, unless they are there.
    pub fn release(commit: &str) -> Result<Self> {
        let releases = workspace().join("target/releases");
        let dir = releases.join(commit);
        fs::create_dir_all(&dir)?;
        // All releases share one target directory.
        let lock = File::create(releases.join("lock"))?;
        lock.lock()?;
        let programs = Self {
            source: dir.join("src"),
            binaries: dir.join("bin"),
            images: dir.join("images"),
        };
        if !programs.binaries.exists() {
            programs.check_out(commit)?;
            programs.build(&releases.join("build"))?;
        }
        programs.build_image("micro")?;
        if programs.has_containers()? {
            programs.build_image("micro-container")?;
        }
        Ok(programs)
    }

    /// Packs a release's unoptimized programs with its own `xtask`, and returns the package.
    pub fn package(&self) -> Result<PathBuf> {
        let out = self.binaries.with_file_name("debian");
        let package = out.join(format!("nube_{}_amd64.deb", self.version()?));
        if !package.exists() {
            let releases = workspace().join("target/releases");
            let lock = File::create(releases.join("lock"))?;
            lock.lock()?;
            let mut xtask = self.builder(self.binaries.join("xtask"));
            xtask.env("CARGO_TARGET_DIR", releases.join("build"));
            // Its sources are not a Git repository, from which it would take the time.
            xtask.env("SOURCE_DATE_EPOCH", "1700000000");
            run(xtask.args(["deb", "--profile", "dev", "--out"]).arg(out))?.ok()?;
        }
        Ok(package)
    }

    pub fn command(&self, name: &str) -> Command {
        clean_command(self.binaries.join(name))
    }

    pub fn image(&self, name: &str) -> Result<PathBuf> {
        let dir = self.images.join(name);
        ensure!(dir.exists(), "needs `cargo xtask image {name}`");
        Ok(dir)
    }

    /// Containers came in the same release as `exec`, snapshots and image sharing.
    pub fn has_containers(&self) -> Result<bool> {
        Ok(run(self.command("cloudctl").args(["exec", "--help"]))?.code == Some(0))
    }

    /// Volumes came in 0.2.0, with invoices, scaling groups and all else of cluster version 1.
    pub fn has_volumes(&self) -> Result<bool> {
        Ok(run(self.command("cloudctl").args(["volume", "--help"]))?.code == Some(0))
    }

    /// Sleep came in 0.3.0, with people, the uplink and all else of cluster version 2.
    pub fn has_sleep(&self) -> Result<bool> {
        Ok(run(self.command("cloudctl").args(["sleep", "--help"]))?.code == Some(0))
    }

    /// Classes came in 0.4.0, with restores, published names and all else of cluster version 3.
    pub fn has_classes(&self) -> Result<bool> {
        Ok(run(self.command("cloudctl").args(["class", "--help"]))?.code == Some(0))
    }

    /// Such as `0.2.0`, without the build ID.
    pub fn version(&self) -> Result<String> {
        let text = run(self.command("cloudctl").arg("--version"))?.ok()?;
        let version = text.trim().split([' ', '+']).nth(1);
        Ok(version.context("no version")?.to_owned())
    }

    fn check_out(&self, commit: &str) -> Result<()> {
        let archive = tempfile::NamedTempFile::new()?;
        let mut git = Command::new("git");
        git.current_dir(workspace()).args(["archive", commit, "-o"]);
        run(git.arg(archive.path()))?
            .ok()
            .context("needs the full git history")?;
        fs::create_dir_all(&self.source)?;
        // With the commit's file times, cargo would reuse the crates of another release.
        let mut tar = Command::new("tar");
        tar.args(["--extract", "--touch", "--file"]);
        run(tar.arg(archive.path()).current_dir(&self.source))?.ok()?;
        Ok(())
    }

    /// Returns a command for a program that builds from the release's sources.
    fn builder(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.source).env_remove("PROTOC");
        // Otherwise xtask would use this workspace instead of the release's.
        command.env_remove("CARGO_MANIFEST_DIR");
        // A release need not pass the lints of a later clippy.
        command.env_remove("RUSTC_WORKSPACE_WRAPPER");
        command.env("CARGO_INCREMENTAL", "0");
        command.env("CARGO_PROFILE_DEV_DEBUG", "false");
        command
    }

    fn build(&self, target: &Path) -> Result<()> {
        let names = || NAMES.into_iter().chain(["xtask"]);
        let mut cargo = self.builder("cargo");
        cargo.args(["build", "--locked", "--workspace"]);
        cargo.args(names().flat_map(|name| ["--bin", name]));
        run(cargo.env("CARGO_TARGET_DIR", target))?.ok()?;
        let unfinished = self.binaries.with_extension("new");
        fs::create_dir_all(&unfinished)?;
        for name in names() {
            fs::copy(target.join("debug").join(name), unfinished.join(name))?;
        }
        Ok(fs::rename(unfinished, &self.binaries)?)
    }

    fn build_image(&self, name: &str) -> Result<()> {
        let out = self.images.join(name);
        if !out.join("image.json").exists() {
            // It may need the user's `NUBE_DEBIAN_MIRROR`.
            let mut xtask = self.builder(self.binaries.join("xtask"));
            run(xtask.args(["image", name, "--out"]).arg(out))?.ok()?;
        }
        Ok(())
    }
}
