//! `accept-ca`: brings a new CA to a controller after a leak. It comes in a file, because the thief can
//! pose as a controller on any connection.

use std::path::PathBuf;

use anyhow::Context;
use nube_os::durable::{self, SECRET};

use crate::auth::authority::CaFiles;
use crate::auth::pki::Issuer;
use crate::config::Config;

/// Stores a new CA for `cloudctl cluster rotate-ca --leaked`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The file with the new CA's key and certificate.
    pub file: PathBuf,
    /// Create the file first. Use this on one controller only.
    #[arg(long)]
    pub generate: bool,
    /// `controller.toml` of this controller.
    #[arg(long, default_value = "/var/lib/nube/controller/controller.toml")]
    pub config: PathBuf,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let config =
        Config::load(&args.config).with_context(|| format!("reading {}", args.config.display()))?;
    let name = args.file.display();
    if args.generate {
        anyhow::ensure!(
            !args.file.exists(),
            "{name} exists. If it is from an earlier leak, the thief may have it, so delete it. If you \
             have just made it, leave out --generate"
        );
        let bundle = Issuer::generate(&config.cluster_id)?.bundle();
        durable::replace(&std::path::absolute(&args.file)?, bundle.as_bytes(), SECRET)
            .with_context(|| format!("writing {name}"))?;
    }
    let text = std::fs::read(&args.file).and_then(|bytes| Ok(nube_types::text::decode(&bytes)?));
    let text = text.with_context(|| {
        format!("reading {name}, which `accept-ca --generate` creates on the first controller")
    })?;
    let new = Issuer::from_bundle(&text).with_context(|| name.to_string())?;
    CaFiles::new(&config)
        .stage(&new)
        .with_context(|| name.to_string())?;
    println!(
        "Controller {} has the new CA. Copy {name} to each other controller, and run `cloud-controller \
         accept-ca` with it there. Then delete all copies, and run:\n  cloudctl cluster rotate-ca --leaked {}",
        config.id,
        new.fingerprint()
    );
    Ok(())
}
