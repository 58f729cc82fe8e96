//! The pipeline from a source to an image that can be registered.

use std::fs::File;
use std::io::IsTerminal;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use nube_disk::checksums::{Algorithm, Checksum};
use nube_proto::v1;
use nube_types::limits::IMAGE_FILE_BYTES_MAX;
use ring::digest::{SHA256, SHA512};

use crate::cache::Scratch;
use crate::container::Container;
use crate::download::{self, Download};
use crate::error::{COPY_AGAIN, Context, Error, Kind, Result};
use crate::layers::Bundle;
use crate::options::Options;
use crate::part::Part;
use crate::progress::{Counted, Progress};
use crate::registry::{Reference, Registry};
use crate::source::Source;
use crate::unpack::{self, Content};
use crate::workspace::Workspace;
use crate::{digest, disk, installer, layers, rootfs, sandbox};

/// A file with more holes than this is hashed only if the user gives a digest.
const HASHED_HOLE_BYTES_MAX: u64 = 4 << 30;

/// An image, and the file to upload before it is registered.
pub struct Prepared {
    pub image: v1::Image,
    pub path: PathBuf,
    pub data_disks: Vec<DataDisk>,
    download: Option<Download>,
    _file: Part,
    _scratch: Scratch,
}

/// A disk besides the boot disk, as a qcow2 file.
pub struct DataDisk {
    pub path: PathBuf,
    pub blob: v1::Blob,
    pub disk_bytes: u64,
    _file: Part,
}

impl Prepared {
    /// Removes the download after a successful registration. After a failed one it stays in
    /// the cache for the next attempt.
    pub fn finish(self, is_registered: bool) {
        match (self.download, is_registered) {
            (Some(download), true) => download.forget(),
            (Some(download), false) => download.keep(),
            (None, _) => {}
        }
    }
}

/// An image without name, architecture and digest, and its file.
pub(crate) type Converted = (v1::Image, Part);

/// Makes an image of a file, a folder, a URL, standard input (`-`) or a registry's image.
/// It limits the memory of the calling process.
pub fn prepare(source: &str, options: &Options, progress: &dyn Progress) -> Result<Prepared> {
    sandbox::bound_memory()?;
    let source = Source::parse(source)?;
    if !matches!(source, Source::Registry(_)) && (options.login.is_some() || options.plain_http) {
        return Err(Error::usage("--login and --plain-http are for registries")
            .hint("an image of a registry is docker://HOST/NAME:TAG"));
    }
    let name = options.name.clone().map_or_else(|| source.name(), Ok)?;
    let scratch = Scratch::create()?;
    let mut work = Workspace::new(&scratch, progress);
    work.data_disks_max = options.data_disks_max;
    let mut import = Import {
        work: &work,
        options,
        download: None,
        input: None,
    };
    let converted = import.run(&source);
    let converted = converted.and_then(|boot| Ok((boot, import.data_disks()?)));
    let ((mut image, file), data_disks) = match converted {
        Ok(converted) => converted,
        Err(error) => {
            // The next attempt can use it only if the file itself is not at fault.
            match (import.download, error.kind) {
                (Some(download), Kind::Unavailable | Kind::MissingOption) => download.keep(),
                (Some(download), _) => download.forget(),
                (None, _) => {}
            }
            return Err(error);
        }
    };
    let (file, path, blob) = import.blob(&file)?;
    image.name = name;
    image.architecture = "x86_64".to_owned();
    image.disk = Some(blob);
    Ok(Prepared {
        image,
        path,
        data_disks,
        download: import.download,
        _file: file,
        _scratch: scratch,
    })
}

struct Import<'a> {
    work: &'a Workspace<'a>,
    options: &'a Options,
    download: Option<Download>,
    /// The file that the user supplied, and its digest.
    input: Option<(PathBuf, String)>,
}

impl Import<'_> {
    fn run(&mut self, source: &Source) -> Result<Converted> {
        let work = self.work;
        let options = self.options;
        let (content, tag) = match source {
            Source::Registry(reference) => return self.pull(reference),
            Source::Local(path, tag) if path.is_dir() => {
                self.refuse_digest("the checksums in the folder's manifest are verified")?;
                let folder = Container::folder(path);
                (unpack::container(work, folder, options)?, tag.as_deref())
            }
            Source::Local(path, tag) => (self.unpack(open(work, path)?)?, tag.as_deref()),
            Source::Stdin => (self.unpack(read_stdin(work)?)?, None),
            Source::Url(url) => {
                let download = self.download.insert(download::fetch(url, work.progress)?);
                let file = Part::open(download.path())?.named(format!("`{url}`"));
                work.add_input(file.len());
                (self.unpack(file)?, None)
            }
        };
        match content {
            Content::Vm(vm) => disk::convert(work, vm, options),
            Content::Installer(iso) => installer::describe(work, iso, options),
            Content::Rootfs(archive, root) => rootfs::convert(work, archive, &root, options),
            Content::Layers(files) => layers::convert(work, &Bundle::local(files, tag), options),
        }
    }

    fn data_disks(&self) -> Result<Vec<DataDisk>> {
        let convert = |file: &Part| {
            let disk = unpack::data_disk(self.work, file)?;
            let (packed, disk_bytes) = disk::convert_data(self.work, &disk)?;
            let (file, path, blob) = self.blob(&packed)?;
            let size = nube_types::Mib(disk_bytes.div_ceil(1 << 20));
            self.work.progress.print(&format!("a data disk of {size}"));
            Ok(DataDisk {
                path,
                blob,
                disk_bytes,
                _file: file,
            })
        };
        self.work.data_disks.take().iter().map(convert).collect()
    }

    fn pull(&mut self, reference: &Reference) -> Result<Converted> {
        self.refuse_digest("NAME@sha256:DIGEST asks a registry for one image")?;
        let (registry, download) = Registry::open(reference, self.options, self.work.progress)?;
        self.download = Some(download);
        let bundle = Bundle::registry(registry);
        let (mut image, file) = layers::convert(self.work, &bundle, self.options)?;
        reference.version().clone_into(&mut image.version);
        Ok((image, file))
    }

    /// Verifies the file's digests, and only then parses and unpacks it.
    fn unpack(&mut self, file: Part) -> Result<Content> {
        if let Some(listed) = &self.options.checksum {
            self.verify(&file, listed)?;
        }
        // Hashing the holes of a thin disk would take longer than the import.
        let is_thin = file.len() - file.allocated()? > HASHED_HOLE_BYTES_MAX;
        if self.options.sha256.is_some() || !is_thin {
            let actual = digest::of_part(&file, &SHA256, self.work.progress)?;
            if let Some(wanted) = self
                .options
                .sha256
                .as_ref()
                .filter(|wanted| **wanted != actual)
            {
                let text = format!("{file} has another digest than --sha256");
                return Err(Error::failed(text)
                    .detail(format!("wanted: {wanted}"))
                    .detail(format!("found:  {actual}"))
                    .hint(format!(
                        "give the digest of the file as published, or {COPY_AGAIN}"
                    )));
            }
            self.work.progress.print(&format!("sha256 {actual}"));
            self.input = file.path().map(|path| (path.to_owned(), actual));
        }
        unpack::file(self.work, file, self.options)
    }

    fn verify(&self, file: &Part, listed: &Checksum) -> Result<()> {
        let algorithm = match listed.algorithm {
            Algorithm::Sha512 => &SHA512,
            _ => &SHA256,
        };
        let actual = digest::of_part(file, algorithm, self.work.progress)?;
        if actual != listed.digest {
            let hint = "the mirror may be in the middle of an update; try later, or use another";
            return Err(
                Error::failed(format!("{file} does not match its published checksum"))
                    .detail(format!("listed: {}", listed.digest))
                    .detail(format!("found:  {actual}"))
                    .hint(hint),
            );
        }
        self.work
            .progress
            .print("it matches its published checksum");
        Ok(())
    }

    /// Fails if `--sha256` was given. It is called for sources that are not a single file.
    fn refuse_digest(&self, hint: &str) -> Result<()> {
        match self.options.sha256 {
            Some(_) => Err(Error::usage("--sha256 is for single files").hint(hint)),
            None => Ok(()),
        }
    }

    /// Returns the part as a whole file, with its path and its digest and size for the upload.
    fn blob(&self, file: &Part) -> Result<(Part, PathBuf, v1::Blob)> {
        let size_bytes = file.len();
        if size_bytes > IMAGE_FILE_BYTES_MAX {
            let size_gib = size_bytes.div_ceil(1 << 30);
            let gib_max = IMAGE_FILE_BYTES_MAX >> 30;
            let text =
                format!("{file} needs {size_gib} GiB; an image stores at most {gib_max} GiB");
            let hint = "remove data from it and run `fstrim -a` in the guest, then export it again";
            return Err(Error::failed(text).hint(hint));
        }
        let file = self.work.whole(file)?;
        let path = file.path().expect("a whole file").to_owned();
        let sha256 = match &self.input {
            Some((input, sha256)) if *input == path => sha256.clone(),
            _ => digest::of_part(&file, &SHA256, self.work.progress)?,
        };
        Ok((file, path, v1::Blob { sha256, size_bytes }))
    }
}

fn open(work: &Workspace<'_>, path: &Path) -> Result<Part> {
    let name = format!("`{}`", path.display());
    let metadata = std::fs::metadata(path).map_err(|error| {
        let hint = "name a file, a folder, a URL, or docker://NAME:TAG of a registry";
        Error::failed(format!("{name}: {error}")).hint(hint)
    })?;
    // A pipe, as `<(command)` gives, or a disk such as an LVM volume.
    if metadata.file_type().is_fifo() || metadata.file_type().is_block_device() {
        return receive(work, &name, File::open(path).context(&name)?);
    }
    let file = Part::open(path)?;
    work.add_input(file.len());
    Ok(file)
}

fn read_stdin(work: &Workspace<'_>) -> Result<Part> {
    let stdin = std::io::stdin();
    if stdin.is_terminal() {
        return Err(
            Error::usage("`-` reads standard input, which is a terminal")
                .hint("pipe the image into the command, or name a file"),
        );
    }
    receive(work, "standard input", stdin.lock())
}

fn receive(work: &Workspace<'_>, name: &str, from: impl std::io::Read) -> Result<Part> {
    let meter = work.progress.meter("receiving", 0);
    work.store_input(name, Counted::new(from, &*meter))
}
