//! Removes compression and containers, level by level, until the content is reached.

use std::io::Read;

use nube_disk::format::{self, Wrapper};
use nube_disk::machine::Machine;
use nube_disk::{HEAD_BYTES_MAX, Pieces, Refused};

use crate::appliance::{self, xva};
use crate::compression::{self, Compression};
use crate::container::{Container, tar};
use crate::disk::Vm;
use crate::error::{Error, InFile, Result};
use crate::options::Options;
use crate::part::Part;
use crate::rootfs::{self, Root};
use crate::workspace::{self, Workspace};

/// A zip of an OVA with a gzipped disk has three levels.
const LEVELS_MAX: u32 = 4;

pub enum Content {
    Vm(Vm),
    Installer(Part),
    Rootfs(Part, Root),
    Layers(Container),
}

/// What one level holds.
enum Level {
    Inner(Part),
    Content(Content),
}

pub fn file(work: &Workspace<'_>, file: Part, options: &Options) -> Result<Content> {
    Unpacker::new(work, options).run(Level::Inner(file))
}

pub fn container(work: &Workspace<'_>, files: Container, options: &Options) -> Result<Content> {
    let mut unpacker = Unpacker::new(work, options);
    let level = unpacker.container(files)?;
    unpacker.run(level)
}

/// Decompresses a disk that a descriptor names. It cannot be an archive.
pub fn data_disk(work: &Workspace<'_>, file: &Part) -> Result<Part> {
    let options = Options::default();
    let mut unpacker = Unpacker::new(work, &options);
    unpacker.machine = Some(Machine::default());
    match unpacker.run(Level::Inner(file.clone()))? {
        Content::Vm(Vm { disk, .. }) | Content::Installer(disk) => Ok(disk),
        _ => Err(Refused::Archive("its disk is an archive again")).in_file(file),
    }
}

struct Unpacker<'a> {
    work: &'a Workspace<'a>,
    options: &'a Options,
    /// The VM settings from a descriptor in an outer level.
    machine: Option<Machine>,
}

impl<'a> Unpacker<'a> {
    fn new(work: &'a Workspace<'a>, options: &'a Options) -> Self {
        Self {
            work,
            options,
            machine: None,
        }
    }

    fn run(mut self, mut level: Level) -> Result<Content> {
        let mut levels = 0;
        loop {
            let file = match level {
                Level::Content(content) => return Ok(content),
                Level::Inner(file) => file,
            };
            let head = file.read(0, format::DETECT_BYTES)?;
            let compression = Compression::detect(&head);
            let wrapper = format::wrapper(&head);
            levels += u32::from(compression.is_some() || wrapper.is_some());
            if levels > LEVELS_MAX {
                let text = format!("{file} is compressed or packed more than {LEVELS_MAX} times");
                return Err(Error::failed(text).hint("unpack it, and import the result"));
            }
            level = match (compression, wrapper) {
                (Some(compression), _) => Level::Inner(self.decompress(&file, compression)?),
                (None, Some(wrapper)) => self.unwrap(file, wrapper)?,
                // With `--format raw` a hybrid ISO is a disk.
                _ if format::is_cd(&head) && self.options.format.is_none() => {
                    Level::Content(Content::Installer(file))
                }
                _ => Level::Content(Content::Vm(Vm {
                    disk: file,
                    machine: self.machine.take().unwrap_or_default(),
                })),
            };
        }
    }

    fn decompress(&self, file: &Part, compression: Compression) -> Result<Part> {
        let what = format!("decompressing {}", compression.name());
        let meter = self.work.progress.meter(&what, file.len());
        let broken = |error| workspace::unreadable(file, &error);
        let mut content = compression::decode(file.metered(&*meter)).map_err(broken)?;
        let mut head = vec![0; HEAD_BYTES_MAX];
        let len = workspace::fill(&mut content, &mut head).map_err(broken)?;
        head.truncate(len);
        // Fail early, before minutes of decompression. A shorter file may still be identified by
        // its footer.
        if len == HEAD_BYTES_MAX && self.options.format.is_none() {
            identify(&head).in_file(file)?;
        }
        self.work.store(file, head.chain(content))
    }

    /// Opens one archive or descriptor. A disk that a descriptor names must not be another one.
    fn unwrap(&mut self, file: Part, wrapper: Wrapper) -> Result<Level> {
        if self.machine.is_some() {
            return Err(Refused::Archive("its disk is an archive again")).in_file(&file);
        }
        match wrapper {
            Wrapper::Xva => {
                let (disk, machine) = xva::assemble(self.work, &file)?;
                self.machine = Some(machine);
                Ok(Level::Inner(disk))
            }
            Wrapper::Tar => match tar::scan(&file)? {
                tar::Scan::Rootfs(root) => Ok(Level::Content(Content::Rootfs(file, root))),
                tar::Scan::Files(files) => self.container(Container::Tar(files)),
            },
            Wrapper::Zip => self.container(Container::zip(file)?),
            Wrapper::Squashfs => Ok(Level::Inner(rootfs::squashfs::to_tar(self.work, &file)?)),
            Wrapper::Descriptor(kind) => {
                let (folder, name) = Container::beside(&file, self.work)?;
                let (disk, machine) = appliance::described(self.work, &folder, &name, kind)?;
                self.machine = Some(machine);
                Ok(Level::Inner(disk))
            }
        }
    }

    fn container(&mut self, files: Container) -> Result<Level> {
        if files.has("oci-layout") || self.is_docker_archive(&files)? {
            return Ok(Level::Content(Content::Layers(files)));
        }
        let (inner, machine) = appliance::find(self.work, &files)?;
        self.machine = machine;
        Ok(Level::Inner(inner))
    }

    /// Docker's manifest is a list. Some disks come with an object of the same name.
    fn is_docker_archive(&self, files: &Container) -> Result<bool> {
        const MANIFEST: &str = "manifest.json";
        if !files.has(MANIFEST) {
            return Ok(false);
        }
        // The first character after any white space tells the two apart.
        let head = files.head(self.work, MANIFEST, 64)?;
        Ok(!head.trim_ascii_start().starts_with(b"{"))
    }
}

/// Whether a file that starts with these bytes can be imported; if not, what it is.
pub fn identify(head: &[u8]) -> Result<(), Refused> {
    let is_wrapped = Compression::detect(head).is_some() || format::wrapper(head).is_some();
    if is_wrapped || format::is_cd(head) {
        return Ok(());
    }
    let pieces = Pieces {
        head,
        tail: &[],
        len: head.len() as u64,
    };
    format::detect(pieces).map(drop)
}
