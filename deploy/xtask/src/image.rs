//! `cargo xtask image`: builds a guest image into `target/images`, without a cluster.

use crate::workspace;
use anyhow::Result;
use std::path::PathBuf;

#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    image: nube_images::Request,
    /// Directory to publish the image in [default: target/images/NAME]
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub fn run(args: &Args) -> Result<()> {
    let images = workspace::root()?.join("target/images");
    let progress = |step: &str| println!("{step}");
    let out = nube_images::build(&args.image, &images, args.out.as_deref(), &progress)?;
    println!("{}", out.display());
    Ok(())
}
