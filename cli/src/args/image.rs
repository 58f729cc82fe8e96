//! Arguments of `image`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::complete;

/// What instances boot.
#[derive(Debug, Subcommand)]
pub enum Image {
    /// Make an image of a disk from anywhere.
    ///
    /// Takes one file, here or on a web server: qcow2, raw, VMDK, VDI, VHD, VHDX, or
    /// an OVA as VirtualBox and VMware export it. It is inspected and converted on
    /// this machine, uploaded and registered. What an image should know and the disk
    /// does not tell is asked for. A tar archive of a root file system with an init
    /// goes as it is: what is launched from it is a container. So does a disc that installs
    /// a system (ISO): a machine begins with it in a drive and with an empty disk, and
    /// `cloudctl console` is where you answer its questions.
    ///
    /// Images of applications come from a registry, as docker://nginx:1.27 or
    /// docker://registry.example:5000/team/web, with the login that `docker login` has
    /// kept; as `docker save` writes them; or as an OCI layout.
    ///
    /// A directory with image.json, as `image build` leaves it in its cache, is checked and
    /// uploaded as it is. Files that the cloud has already are not sent again, and an
    /// identical image is left as it is.
    ///
    /// Under a name that exists, another --version makes the newest version of that image.
    /// `launch NAME` takes the newest, `launch NAME@VERSION` that one.
    Import {
        /// A file, its http(s) address, an image of a registry, or a directory with
        /// image.json or an OCI layout.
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
    /// Refuse the file unless it has this digest.
    #[arg(long, value_name = "DIGEST")]
    pub sha256: Option<String>,
    /// Inspect and convert, and say what would be registered; no cloud is needed.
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
    /// EC2's metadata service alone.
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
