//! `--kernel` and `--initrd`: the files that the host starts directly.

use std::path::Path;

use nube_client::error::{Error, Result};
use nube_proto::v1::{Blob, DiskFormat, Image};

use crate::commands::storage::image::args::ImportOptions;
use crate::commands::storage::image::manifest::Checked;

/// This command line boots a bare file system, which is the first virtio disk.
const DEFAULT_CMDLINE: &str = "root=/dev/vda rw console=ttyS0";

/// Returns the kernel and the initrd with their digests, or nothing without those options.
pub fn files(options: &ImportOptions) -> Result<Vec<Checked>> {
    let given = [("kernel", &options.kernel), ("initrd", &options.initrd)];
    let given = given
        .into_iter()
        .filter_map(|(what, path)| Some((what, path.as_deref()?)));
    given.map(|(what, path)| check(what, path)).collect()
}

fn check(what: &'static str, path: &Path) -> Result<Checked> {
    if !path.is_file() {
        let text = format!("--{what}: `{}` is not a file", path.display());
        return Err(Error::usage(text).hint("unpack an archive first"));
    }
    let (sha256, size_bytes) = nube_image::digest(path)?;
    Ok(Checked {
        what,
        path: path.to_owned(),
        blob: Blob { sha256, size_bytes },
    })
}

/// Makes the image start the kernel and the initrd that [`files`] returned.
pub fn add(image: &mut Image, files: &[Checked], cmdline: Option<&str>) -> Result<()> {
    let [kernel, initrd] = files else {
        return Ok(());
    };
    if image.disk_format() != DiskFormat::Qcow2 {
        return Err(
            Error::usage("--kernel is for a VM's disk, not for a container or a disc")
                .hint("leave it out"),
        );
    }
    image.kernel = Some(kernel.blob.clone());
    image.initrd = Some(initrd.blob.clone());
    image.cmdline = cmdline.unwrap_or(DEFAULT_CMDLINE).to_owned();
    Ok(())
}
