//! Arguments of `image`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::complete;

/// What instances boot.
#[derive(Debug, Subcommand)]
pub enum Image {
    /// Import a disk, an exported VM, a root file system or a container image.
    ///
    /// The source is a file, a folder, an http(s) URL, `-` for standard input, or a registry.
    /// It is unpacked, verified and converted on this machine, then uploaded and registered.
    /// gzip, xz, zstd, bzip2, tar and zip are detected by content.
    ///
    /// For VMs: qcow2, raw, VMDK (also split), VDI, VHD, VHDX, OVA, an OVF, VMware or VirtualBox
    /// folder, a Vagrant box, a Xen XVA, an Incus export. An installer ISO starts with an empty
    /// disk; answer its questions in `cloudctl console`.
    ///
    /// For system containers: a root file system with an init, as tar or squashfs, or an Incus or
    /// LXC export.
    ///
    /// For applications: docker://nginx:1.27 or docker://registry.example:5000/team/web, with the
    /// login that `docker login` has stored; the output of `docker save`; an OCI layout.
    /// docker-archive:FILE:TAG and oci:DIR:TAG select one of several images.
    ///
    /// A directory with image.json, as `image build` leaves it in its cache, is checked and
    /// uploaded as it is. Files that the cloud has already are not sent again, and an
    /// identical image is left as it is.
    ///
    /// Under a name that exists, another --version makes the newest version of that image.
    /// `launch NAME` takes the newest, `launch NAME@VERSION` that one.
    Import {
        /// A file, a folder, a URL, an image of a registry, or - for standard input.
        #[arg(value_name = "FILE|URL|DIR")]
        source: String,
        #[command(flatten)]
        options: ImportOptions,
    },
    /// Build one of Nube's own images from Debian's packages, and import it.
    ///
    /// Needs a Debian mirror; debian-12 also needs root. Packages and finished images are
    /// cached in /var/cache/nube/images (for other users than root in ~/.cache/nube/images),
    /// so repeating the command is quick and changes nothing.
    #[command(after_help = "Examples:
  cloudctl image build micro
  cloudctl image build debian-12 --refresh --version 2026.12")]
    Build {
        #[command(flatten)]
        request: nube_images::Request,
        /// Free text, as 2026.12 [default: from the versions of its packages].
        #[arg(long, value_name = "TEXT")]
        version: Option<String>,
    },
    /// Write an image's disk to a file that other clouds and hypervisors take.
    Export {
        /// Name or id.
        #[arg(add = complete::names("image"))]
        image: String,
        /// The file to write; it must not exist.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// How the disk is stored [default: what the file's name ends in].
        #[arg(long, value_name = "FORMAT")]
        format: Option<ExportFormat>,
    },
    /// Make an image of an instance's disk: a template for others.
    ///
    /// A running instance goes on; the copy is as with `cloudctl snapshot create`, and
    /// `image show` says whether the disk was at rest. What is launched from the image has a
    /// name, addresses and keys of its own.
    Create {
        /// Name of the new image.
        name: String,
        /// Instance whose disk is copied.
        #[arg(long, value_name = "INSTANCE", add = complete::names("instance"))]
        from: String,
        /// Free text, as 2026.11.
        #[arg(long, value_name = "TEXT", default_value = "")]
        version: String,
    },
    /// List images.
    #[command(visible_alias = "ls")]
    List,
    /// Show one image.
    Show {
        /// Name or id.
        #[arg(add = complete::names("image"))]
        image: String,
    },
    /// Let all projects launch an image by its name.
    ///
    /// For admins of the cell. One version is offered: the newest, or NAME@VERSION. A
    /// newer one is offered when you say so again. A project's own image of the same name
    /// goes before it.
    Publish {
        /// Name or id; a plain name means the newest version.
        #[arg(add = complete::names("image"))]
        image: String,
    },
    /// Take back what was published; what runs goes on.
    ///
    /// Of all versions, or of NAME@VERSION alone.
    Unpublish {
        /// Name or id; a plain name means all versions.
        #[arg(add = complete::names("image"))]
        image: String,
    },
    /// Let another project launch an image, as PROJECT/NAME.
    ///
    /// For admins of the project. One version is shared: the newest, or NAME@VERSION. The
    /// other project sees its name, size and login user. Whoever starts it can read its
    /// disk. A project that does not exist is not refused: nobody learns who else is here.
    Share {
        /// Name or id; a plain name means the newest version.
        #[arg(add = complete::names("image"))]
        image: String,
        /// Name of the other project.
        #[arg(long, value_name = "PROJECT")]
        with: String,
    },
    /// Take back what was shared; what runs goes on.
    ///
    /// Of all versions, or of NAME@VERSION alone.
    Unshare {
        /// Name or id; a plain name means all versions.
        #[arg(add = complete::names("image"))]
        image: String,
        /// Name of the other project.
        #[arg(long, value_name = "PROJECT")]
        with: String,
    },
    /// Delete an image; refused while instances use it.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id; NAME@VERSION if there are several.
        #[arg(add = complete::names("image"))]
        image: String,
        /// Delete all versions, or none if one is in use.
        #[arg(long)]
        all_versions: bool,
    },
}

/// What a file cannot tell, and what it may be wrong about.
#[derive(Debug, Clone, Default, Args)]
pub struct ImportOptions {
    /// Name of the image [default: of the file].
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Free text, as 2026.12 [default: as image.json or the tag in a registry says].
    #[arg(long, value_name = "TEXT")]
    pub version: Option<String>,
    /// Login user that gets the SSH keys [default: cloud-init's].
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
    /// What starts the disk [default: as its partitions say].
    #[arg(long, value_name = "FIRMWARE")]
    pub firmware: Option<Firmware>,
    /// Where its guests look for name and keys [default: nocloud].
    #[arg(long, value_name = "SOURCE")]
    pub datasource: Option<Datasource>,
    /// How the disk is stored [default: as its header says].
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<DiskFormat>,
    /// Refuse the file unless it has this SHA-256 digest as published, before decompression.
    #[arg(long, value_name = "DIGEST")]
    pub sha256: Option<String>,
    /// Convert and show what would be registered. With a cloud, also check name and quota.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub registry: RegistryOptions,
}

/// How a registry is asked.
#[derive(Debug, Clone, Default, Args)]
pub struct RegistryOptions {
    /// User of the registry [default: the login that docker or podman has kept].
    #[arg(long, value_name = "USER", requires = "password_file")]
    pub login: Option<String>,
    /// File with the password or token of --login; - reads standard input.
    #[arg(long, value_name = "FILE", requires = "login")]
    pub password_file: Option<PathBuf>,
    /// Ask a registry without TLS; needed only for one on another machine.
    #[arg(long)]
    pub plain_http: bool,
}

/// See [`ImportOptions::firmware`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Firmware {
    Bios,
    Uefi,
}

/// See [`ImportOptions::datasource`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Datasource {
    /// A volume that cloud-init reads.
    Nocloud,
    /// EC2's metadata service alone. cloud-init then makes its own SSH host key.
    Ec2,
    /// NoCloud over HTTP: any program in the guest may read it without a token.
    NocloudNet,
}

/// See [`ImportOptions::format`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DiskFormat {
    Raw,
    Qcow2,
    Vmdk,
    Vdi,
    Vhd,
    Vhdx,
}

/// See [`Image::Export`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    Qcow2,
    Raw,
    Vmdk,
    Vdi,
    Vhd,
    Ova,
}
