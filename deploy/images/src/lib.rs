//! Builds guest images from Debian's packages, for `cloudctl image build` and `cargo
//! xtask image`. `debian-12` and `network-lab` are whole systems, see [`debian`]; `micro`, `micro-ec2`,
//! `micro-container` and `rescue` are small ones.
//!
//! Order of work for the small ones, one module each:
//! ```text
//! packages (fetch, verify) ─► stamp ─► unchanged? done
//!   └► tools ─► kernel, root, initrd, disk (in a scratch directory) ─► manifest ─► publish
//!               for containers: root, archive
//! ```
//! Nothing is mounted and no loop device is used, so they need no privileges. What goes
//! into an image is in [`recipe`] and in the directories beside `src`.

mod archive;
mod debian;
mod disk;
mod initrd;
mod kernel;
mod libraries;
mod manifest;
mod network_lab;
mod packages;
mod publish;
mod recipe;
mod root;
mod sources;
mod stamp;
mod tools;
mod tree;

use anyhow::{Context, Result};
use nube_os::needs::Use;
use packages::Package;
use recipe::{KERNEL_FILE, Recipe};
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// Which image to build, and from where.
#[derive(Debug, Clone, clap::Args)]
pub struct Request {
    /// The image to build.
    pub image: Name,
    /// Download newer packages and build again, instead of using the cached image.
    #[arg(long)]
    pub refresh: bool,
    /// Debian mirror, as a URL or a sources.list line [default: Debian's own].
    #[arg(
        long,
        value_name = "URL",
        env = "NUBE_DEBIAN_MIRROR",
        hide_env_values = true
    )]
    pub mirror: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Name {
    /// A small VM image: BusyBox, Dropbear, Debian's cloud kernel
    Micro,
    /// Like micro, but configured only by DHCP and the EC2 metadata service
    MicroEc2,
    /// The root file system of micro, for containers
    MicroContainer,
    /// Debian 12 with systemd, cloud-init, OpenSSH and apt, for VMs and containers
    #[value(name = "debian-12")]
    Debian12,
    /// For `cloudctl rescue`: micro with tools for file systems, LVM and LUKS
    Rescue,
    /// For containers in labs: Debian 12 with FRR, tcpdump and other network tools
    NetworkLab,
}

struct Build<'a> {
    request: &'a Request,
    recipe: &'a Recipe,
    /// Beside `out`, so that the final rename stays within one file system.
    scratch: PathBuf,
    /// Downloaded packages, kept between builds.
    cache: PathBuf,
    out: PathBuf,
    progress: &'a dyn Fn(&str),
}

/// Builds an image unless it is current, and returns its directory: `out`, or one below
/// `images`, which also holds the package cache.
pub fn build(
    request: &Request,
    images: &Path,
    out: Option<&Path>,
    progress: &dyn Fn(&str),
) -> Result<PathBuf> {
    let recipe = match request.image {
        Name::Micro => &recipe::MICRO,
        Name::MicroEc2 => &recipe::MICRO_EC2,
        Name::MicroContainer => &recipe::MICRO_CONTAINER,
        Name::Debian12 => &recipe::DEBIAN_12,
        Name::Rescue => &recipe::RESCUE,
        Name::NetworkLab => &recipe::NETWORK_LAB,
    };
    let images = std::path::absolute(images).context("resolve the image directory")?;
    let out = std::path::absolute(out.unwrap_or(&images.join(recipe.name)))?;
    let build = Build {
        request,
        recipe,
        scratch: out.with_file_name(format!(".image-{}", recipe.name)),
        // Further packages would change the stamps of the other images.
        cache: match recipe.packages {
            "" => images.join("cache"),
            _ => images.join("cache").join(recipe.name),
        },
        out,
        progress,
    };
    tree::directory(&build.cache)?;
    let _lock = lock(&build.cache.join(format!("{}.lock", recipe.name)))?;
    // A build that was killed has left its scratch directory.
    tree::remove(&build.scratch)?;
    tree::directory(&build.result())?;
    let built = sources::extract(&build.source("")).and_then(|()| match request.image {
        Name::Debian12 => debian::build(&build),
        Name::NetworkLab => network_lab::build(&build),
        _ => build.small(),
    });
    let removed = tree::remove(&build.scratch);
    built.and(removed).map(|()| build.out)
}

impl Build<'_> {
    /// Resolves a path relative to `deploy/images` in the extracted sources.
    fn source(&self, relative: &str) -> PathBuf {
        self.scratch.join("sources").join(relative)
    }

    /// The directory that becomes the image.
    fn result(&self) -> PathBuf {
        self.scratch.join("result")
    }

    fn is_current(&self, stamp: &str) -> bool {
        let is_current = !self.request.refresh && publish::is_current(&self.out, stamp);
        if is_current {
            (self.progress)("built already; --refresh takes newer packages");
        }
        is_current
    }

    fn small(&self) -> Result<()> {
        // The small images share their packages.
        let _lock = lock(&self.cache.join("lock"))?;
        let sources: Vec<PathBuf> = self
            .recipe
            .sources
            .iter()
            .map(|of| self.source(of))
            .collect();
        let cached = packages::cached(&self.cache, self.recipe)?.filter(|_| !self.request.refresh);
        if let Some(packages) = &cached
            && self.is_current(&stamp::of(self.recipe, &sources, packages)?)
        {
            return Ok(());
        }
        tools::check(&[Use::Image])?;
        let packages = cached.map_or_else(|| packages::fetch(self), Ok)?;
        (self.progress)("assembling the image");
        self.assemble(&sources, &packages)?;
        publish::publish(&self.result(), &self.out)
    }

    fn assemble(&self, sources: &[PathBuf], packages: &[Package]) -> Result<()> {
        let stamp = stamp::of(self.recipe, sources, packages)?;
        let (scratch, result) = (&self.scratch, self.result());
        let (unpacked, root) = (scratch.join("packages"), scratch.join("root"));
        packages::verify(&self.cache, packages)?;
        packages::unpack(&self.cache, packages, &unpacked)?;
        if self.recipe.is_for_containers {
            root::build(self.recipe, sources, &unpacked, None, &root)?;
            archive::build(&root, archive::Owners::Root, &result)?;
            return manifest::write(self.recipe, &result, &stamp[..8], packages, &stamp);
        }
        let kernel = kernel::find(&unpacked)?;
        fs::copy(&kernel.image, result.join(KERNEL_FILE)).context("copy the kernel")?;
        initrd::build(&self.source("micro"), &unpacked, &kernel, scratch, &result)?;
        root::build(self.recipe, sources, &unpacked, Some(&kernel), &root)?;
        disk::build(&root, scratch, &result)?;
        let version = format!("{}+{}", packages::kernel(packages)?.version, &stamp[..8]);
        manifest::write(self.recipe, &result, &version, packages, &stamp)
    }
}

/// Closing the file releases the lock, so a killed build leaves no stale lock.
fn lock(path: &Path) -> Result<File> {
    let file = File::create(path).with_context(|| format!("create `{}`", path.display()))?;
    file.lock().context("wait for another image build")?;
    Ok(file)
}
