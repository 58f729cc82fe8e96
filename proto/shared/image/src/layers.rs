//! Application images, from `docker save`, an OCI layout or a registry: the layers are merged
//! into one root file system, and the description of the process is added to it.
//!
//! ```text
//! bundle ─► manifest ─► config (architecture, process, digests of the layers)
//!    └► layers: first pass ─► digests, and the tree of what remains
//!               second pass ─► one archive with just that
//! ```
//!
//! Nothing is unpacked: a name is compared, never opened.

mod budget;
mod bundle;
pub mod description;
mod process;
mod tree;

use std::io::{BufWriter, Read, Write};

use nube_disk::records::{Records, Stream};
use nube_proto::application::FILE;
use nube_proto::v1::{self, Application};
use prost::Message;
use tar::{Archive, Builder, Entry, EntryType};

pub use self::bundle::{Bundle, TEXT_BYTES_MAX, member_of};

use self::budget::{Budget, Spent};
use self::tree::{Change, Tree};
use crate::error::{Context, Error, Result};
use crate::import::Converted;
use crate::options::Options;
use crate::part::Part;
use crate::progress::Meter;
use crate::workspace::{Workspace, unreadable};
use crate::{archive, compression, rootfs};

/// Makes an application's image by merging the bundle's layers into one archive.
pub fn convert(work: &Workspace<'_>, bundle: &Bundle<'_>, options: &Options) -> Result<Converted> {
    let mut image = rootfs::container_image(v1::DiskFormat::Application, options)?;
    work.progress
        .print("an application's layers: its instances are containers");
    let mut to = BufWriter::with_capacity(1 << 20, work.create("the image")?);
    image.exposed_ports = flatten(work, bundle, &mut to)?.exposed_ports;
    let file = to.into_inner().context("write the archive")?.finish()?;
    // The unpacked size is estimated as a quarter more than the archive.
    image.virtual_size_bytes = file.len() + file.len() / 4;
    Ok((image, file))
}

/// Writes the merged layers and the process description to `to`, as one tar archive.
fn flatten(work: &Workspace<'_>, bundle: &Bundle<'_>, to: impl Write) -> Result<Application> {
    let image = bundle.image(work)?;
    if image.config.rootfs.diff_ids.len() != image.layers.len() {
        return Err(Error::failed("the image's config lists other layers"));
    }
    let process = image.config.config.unwrap_or_default();
    let directories = process.directories();
    let application = process::application(process)?;
    let meter = |what: &str, index: usize| {
        let what = format!("{what} layer {}/{}", index + 1, image.layers.len());
        work.progress.meter(&what, image.layers[index].len())
    };

    // The first pass verifies each layer, and builds the tree of the files that remain.
    let mut budget = Budget::new(work.input_bytes());
    let mut tree = Tree::default();
    for (index, digest) in image.config.rootfs.diff_ids.iter().enumerate() {
        let layer = &image.layers[index];
        let meter = meter("reading", index);
        let mut bytes = Spent::new(decoded(layer, &*meter)?, &mut budget.bytes);
        apply(&mut bytes, layer, &mut budget.names, &mut tree)?;
        let actual = bytes.digest().map_err(|error| unreadable(layer, &error))?;
        check(digest, &actual, layer)?;
    }
    for path in directories {
        tree.ensure_directory(&archive::path_in("the image's config", path.as_bytes())?)?;
    }

    // The second pass copies the entries that remain.
    let mut to = Builder::new(to);
    let mut plan = tree.plan();
    for (index, layer) in image.layers.iter().enumerate() {
        let meter = meter("merging", index);
        each_entry(decoded(layer, &*meter)?, layer, |entry, records| {
            let Some(place) = plan.next_entry() else {
                return Ok(());
            };
            let header = entry.header().clone();
            archive::copy((entry, header), &records.pax(), place, &mut to).context(layer)
        })?;
    }
    for path in plan.empty_directories() {
        let mut header = archive::header(EntryType::Directory, 0o755, 0);
        let added = to.append_data(&mut header, path, &[][..]);
        added.context("write the archive")?;
    }

    // The description of the process is the last member.
    let text = application.encode_to_vec();
    let mut header = archive::header(EntryType::Regular, 0o644, text.len() as u64);
    let added = to.append_data(&mut header, FILE, &text[..]);
    added
        .and_then(|()| to.finish())
        .context("write the archive")?;
    Ok(application)
}

fn decoded<'a>(layer: &Part, meter: &'a dyn Meter) -> Result<Box<dyn Read + 'a>> {
    compression::decode(layer.metered(meter)).map_err(|error| unreadable(layer, &error))
}

/// Applies a layer to the tree.
fn apply(
    layer: impl Read,
    name: &(impl std::fmt::Display + ?Sized),
    budget: &mut budget::Names,
    tree: &mut Tree,
) -> Result<()> {
    tree.start_layer();
    each_entry(layer, name, |entry, records| {
        let path = archive::path_in(name, &entry.path_bytes())?;
        let target = entry.link_name_bytes().unwrap_or_default();
        let kind = entry.header().entry_type();
        let change = match kind {
            // A sparse file could expand beyond any disk without counting against the budget.
            _ if kind.is_gnu_sparse() || archive::is_pax_sparse(&records.pax()) => {
                let path = String::from_utf8_lossy(&path);
                let text = format!("`{path}` is stored with holes, which layers must not have");
                return Err(Error::failed(text));
            }
            EntryType::Directory => Change::Directory,
            EntryType::Symlink => Change::Symlink(&target),
            EntryType::Link => Change::HardLink(archive::path_in(name, &target)?),
            EntryType::Char | EntryType::Block => Change::Device,
            _ => Change::File,
        };
        tree.apply(&path, change, budget)
    })
}

fn each_entry<R: Read>(
    layer: R,
    name: &(impl std::fmt::Display + ?Sized),
    mut visit: impl FnMut(&mut Entry<'_, Stream<R>>, &Records) -> Result<()>,
) -> Result<()> {
    let broken = |error| unreadable(name, &error);
    let (stream, records) = Stream::new(layer);
    let mut archive = Archive::new(stream);
    for entry in records.bound(archive.entries_with_seek().map_err(broken)?) {
        let mut entry = entry.map_err(broken)?;
        if !entry.header().entry_type().is_pax_global_extensions() {
            archive::check_pax_paths(name, &records.pax())?;
            visit(&mut entry, &records)?;
        }
    }
    Ok(())
}

/// Refuses content whose SHA-256 digest, in hexadecimal, is not the one that the image lists.
pub fn check(wanted: &str, found: &str, what: impl std::fmt::Display) -> Result<()> {
    if wanted.strip_prefix("sha256:") == Some(found) {
        return Ok(());
    }
    Err(
        Error::failed(format!("{what} has another digest than its image says"))
            .detail(format!("wanted: {wanted}"))
            .detail(format!("found:  sha256:{found}"))
            .hint("save or copy the image again"),
    )
}

#[cfg(test)]
mod test;
