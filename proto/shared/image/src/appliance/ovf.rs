//! An OVF package, as an OVA or a folder: its disks, verified against the manifest.

use nube_disk::checksums::{self, Algorithm, Checksum};
use nube_disk::machine::Machine;
use nube_disk::{Refused, ovf};
use percent_encoding::percent_decode_str;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA512};

use super::{DESCRIPTOR_BYTES_MAX, disk_file, sibling};
use crate::container::Container;
use crate::digest;
use crate::error::{COPY_AGAIN, Error, InFile, Result};
use crate::part::Part;
use crate::workspace::Workspace;

/// Returns the boot disk and the VM settings. The wanted data disks are added to `work`.
pub fn open(work: &Workspace<'_>, files: &Container, name: &str) -> Result<(Part, Machine)> {
    let manifest = Manifest::beside(work, files, name)?;
    let open_verified = |name: &str| {
        let file = files.file(work, name)?;
        manifest
            .iter()
            .try_for_each(|manifest| manifest.verify(work, name, &file))?;
        Ok::<_, Error>(file)
    };
    let descriptor = open_verified(name)?;
    let text = descriptor.text(DESCRIPTOR_BYTES_MAX)?;
    let (file, mut machine) = ovf::read(&text).in_file(&descriptor)?;
    let locate = |reference: &str| {
        // The reference is a URL, but not every exporter escapes it.
        let decoded = percent_decode_str(reference).decode_utf8_lossy();
        sibling(files, &descriptor, name, reference)
            .or_else(|_| sibling(files, &descriptor, name, &decoded))
    };
    let open_disk = |file: &ovf::File| -> Result<Part> {
        let (stored, unchunked_name) = match file.is_chunked {
            false => {
                let name = locate(&file.href)?;
                (open_verified(&name)?, Some(name))
            }
            true => {
                // A large file is split into `NAME.000000000` and so on. The first must exist.
                let chunk = |number: u32| locate(&format!("{}.{number:09}", file.href));
                let mut joined = work.create(format!("`{}` in {files}", file.href))?;
                chunk(0)?;
                for name in (0..).map_while(|number| chunk(number).ok()) {
                    joined.copy(open_verified(&name)?.reader())?;
                }
                (joined.finish()?, None)
            }
        };
        if file.size.is_some_and(|size| size > stored.len()) {
            let refused = Refused::Cut("part of what the OVF descriptor lists");
            return Err(refused).in_file(&stored);
        }
        match unchunked_name {
            Some(name) => disk_file(work, files, &name),
            None => Ok(stored),
        }
    };
    let boot = open_disk(&file)?;
    for file in ovf::data_files(&text, work.data_disks_max).in_file(&descriptor)? {
        work.data_disks.borrow_mut().push(open_disk(&file)?);
        machine.more_disks -= 1;
    }
    Ok((boot, machine))
}

struct Manifest {
    name: String,
    checksums: Vec<Checksum>,
}

impl Manifest {
    /// Reads the manifest, which is `NAME.mf` for `NAME.ovf`. In an archive, any manifest will do.
    fn beside(work: &Workspace<'_>, files: &Container, descriptor: &str) -> Result<Option<Self>> {
        let stem = descriptor
            .rsplit_once('.')
            .map_or(descriptor, |(stem, _)| stem);
        let mut names = vec![format!("{stem}.mf")];
        if !matches!(files, Container::Folder(_)) {
            let file_names = files.names()?.into_iter();
            names.extend(file_names.filter(|name| name.to_ascii_lowercase().ends_with(".mf")));
        }
        let Some(name) = names.into_iter().find(|name| files.has(name)) else {
            return Ok(None);
        };
        let file = files.file(work, &name)?;
        let checksums = checksums::read(&file.text(DESCRIPTOR_BYTES_MAX)?).in_file(&file)?;
        Ok(Some(Self { name, checksums }))
    }

    /// Checks a file against its line in the manifest. A file that is not listed passes.
    fn verify(&self, work: &Workspace<'_>, name: &str, file: &Part) -> Result<()> {
        let base_name = |path: &str| path.rsplit('/').next().unwrap_or(path).to_owned();
        let mut listed = self.checksums.iter();
        let Some(wanted) = listed.find(|line| base_name(&line.file) == base_name(name)) else {
            return Ok(());
        };
        let algorithm = match wanted.algorithm {
            Algorithm::Sha1 => &SHA1_FOR_LEGACY_USE_ONLY,
            Algorithm::Sha256 => &SHA256,
            Algorithm::Sha512 => &SHA512,
        };
        let actual = digest::of_part(file, algorithm, work.progress)?;
        if actual == wanted.digest {
            return Ok(());
        }
        let text = format!("{file} does not match the manifest `{}`", self.name);
        Err(Error::failed(text)
            .detail(format!("manifest: {}", wanted.digest))
            .detail(format!("found:    {actual}"))
            .hint(format!(
                "{COPY_AGAIN}; if you edited it, remove its line from the manifest"
            )))
    }
}
