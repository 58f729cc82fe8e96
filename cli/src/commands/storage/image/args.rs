//! Arguments of `image`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::complete;

/// Manage the images that instances boot from.
#[derive(Debug, Subcommand)]
pub enum Image {
    /// Import a disk, an exported VM, a root file system or a container image.
    ///
    /// The source is a file, a folder, an http(s) URL, `-` for standard input, or a registry. It is
    /// unpacked, verified and converted locally, then uploaded and registered. gzip, xz, zstd,
    /// bzip2, tar and zip are detected by content.
    ///
    /// For VMs: qcow2, raw, VMDK (also split), VDI, VHD, VHDX, OVA, an OVF, VMware or VirtualBox
    /// folder, a Vagrant box, a Xen XVA, an Incus export. An installer ISO starts with an empty
    /// disk; answer its questions in `cloudctl screen`. Up to four more disks of an OVA or OVF
    /// folder become the volumes NAME-disk2, NAME-disk3, … The image gets virtio devices if its disk
    /// shows their drivers, and otherwise those that its descriptor names.
    ///
    /// For system containers: a root file system with an init, as tar or squashfs, or an Incus or
    /// LXC export.
    ///
    /// For applications: docker://nginx:1.27 or docker://registry.example:5000/team/web, with the
    /// credentials that `docker login` stored; the output of `docker save`; an OCI layout.
    /// docker-archive:FILE:TAG and oci:DIR:TAG select one of several images.
    ///
    /// A directory with image.json, such as one in the cache of `image build`, is verified and
    /// uploaded unchanged. Files that the cluster already has are not uploaded again, and importing
    /// an identical image changes nothing.
    ///
    /// Importing an existing name with a different --version adds the newest version of that image.
    /// `launch NAME` uses the newest version, and `launch NAME@VERSION` a specific one.
    Import {
        /// A file, a folder, a URL, an image in a registry, or - for standard input.
        #[arg(value_name = "FILE|URL|DIR")]
        source: String,
        #[command(flatten)]
        options: ImportOptions,
    },
    /// List the vendors' cloud images that `image pull` can fetch.
    ///
    /// /etc/nube/catalog.toml and --catalog add images, and replace the vendors' servers with
    /// mirrors.
    Catalog(CatalogFile),
    /// Fetch a cloud image from its vendor, verify the vendor's checksum, and import it.
    ///
    /// The image's version is the start of that checksum. So repeating the command downloads
    /// nothing until the vendor has published a new build, which then becomes the newest version.
    #[command(after_help = "Example: cloudctl image pull ubuntu-24.04")]
    Pull {
        /// A name from `cloudctl image catalog`.
        #[arg(value_name = "IMAGE")]
        image: String,
        /// Name of the image in the project [default: IMAGE].
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        #[command(flatten)]
        catalog: CatalogFile,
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
        /// Version label, such as 2026.12 [default: derived from the package versions].
        #[arg(long, value_name = "TEXT")]
        version: Option<String>,
    },
    /// Export an image's disk to a file for other clouds and hypervisors.
    Export {
        /// Name or id.
        #[arg(add = complete::names("image"))]
        image: String,
        /// The file to write; it must not exist.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Disk format [default: from the file extension].
        #[arg(long, value_name = "FORMAT")]
        format: Option<ExportFormat>,
    },
    /// Create an image from an instance's disk.
    ///
    /// A running instance keeps running. The disk is copied as by `cloudctl snapshot create`, and
    /// `image show` reports how consistent the copy is. Instances launched from the image get their
    /// own names, addresses and keys.
    Create {
        /// Name of the new image.
        name: String,
        /// Instance whose disk is copied.
        #[arg(long, value_name = "INSTANCE", add = complete::names("instance"))]
        from: String,
        /// Version label, such as 2026.11.
        #[arg(long, value_name = "TEXT", default_value = "")]
        version: String,
    },
    /// List images.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Show one image.
    Show {
        /// Name or id.
        #[arg(add = complete::names("image"))]
        image: String,
    },
    /// Let all projects launch an image by its name.
    ///
    /// Requires the cluster admin role. Publishes one version: the newest, or NAME@VERSION. Run the
    /// command again to publish a newer one. A project's own image with the same name takes
    /// precedence.
    Publish {
        /// Name or id; a plain name means the newest version.
        #[arg(add = complete::names("image"))]
        image: String,
    },
    /// Unpublish an image. Existing instances keep running.
    ///
    /// Applies to all versions, or only to NAME@VERSION.
    Unpublish {
        /// Name or id; a plain name means all versions.
        #[arg(add = complete::names("image"))]
        image: String,
    },
    /// Let another project launch an image, as PROJECT/NAME.
    ///
    /// Requires the project admin role. Shares one version: the newest, or NAME@VERSION. The other
    /// project sees its name, size and login user, and anyone who launches it can read its disk. An
    /// unknown project name is accepted, so that the command does not reveal which projects exist.
    Share {
        /// Name or id; a plain name means the newest version.
        #[arg(add = complete::names("image"))]
        image: String,
        #[command(flatten)]
        with: Recipient,
    },
    /// Stop sharing an image with a project. Existing instances keep running.
    ///
    /// Applies to all versions, or only to NAME@VERSION.
    Unshare {
        /// Name or id; a plain name means all versions.
        #[arg(add = complete::names("image"))]
        image: String,
        #[command(flatten)]
        with: Recipient,
    },
    /// Delete an image. Fails while instances use it.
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

#[derive(Debug, Clone, Default, Args)]
pub struct CatalogFile {
    /// A TOML file with more images and other mirrors.
    #[arg(long, value_name = "FILE", env = "NUBE_CATALOG")]
    pub catalog: Option<PathBuf>,
}

/// Settings that cannot be detected from the source, or that override what is detected.
#[derive(Debug, Clone, Default, Args)]
pub struct ImportOptions {
    /// Name of the image [default: from the file name].
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,
    /// Version label, such as 2026.12 [default: from image.json or the registry tag].
    #[arg(long, value_name = "TEXT")]
    pub version: Option<String>,
    /// Login user that gets the SSH keys [default: cloud-init's].
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,

    /// Datasource from which guests read their host name and keys [default: nocloud].
    #[arg(long, value_name = "SOURCE")]
    pub datasource: Option<Datasource>,
    #[command(flatten)]
    pub devices: crate::commands::compute::hardware::Devices,
    /// Start this Linux kernel directly, for a disk without a boot loader.
    #[arg(
        long,
        value_name = "FILE",
        requires = "initrd",
        conflicts_with = "firmware"
    )]
    pub kernel: Option<PathBuf>,
    /// The kernel's initial RAM disk.
    #[arg(long, value_name = "FILE", requires = "kernel")]
    pub initrd: Option<PathBuf>,
    /// The kernel's command line [default: root=/dev/vda rw console=ttyS0].
    #[arg(long, value_name = "TEXT", requires = "kernel")]
    pub cmdline: Option<String>,
    /// Disk format [default: detected from the header].
    #[arg(long, value_name = "FORMAT")]
    pub format: Option<DiskFormat>,
    /// Refuse the file unless it has this SHA-256 digest as published, before decompression.
    #[arg(long, value_name = "DIGEST")]
    pub sha256: Option<String>,
    /// Do not create volumes from the other disks of an OVA or OVF folder.
    #[arg(long)]
    pub boot_disk_only: bool,
    /// Convert and show what would be registered. If a cluster is reachable, also check name and
    /// quota.
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub registry: RegistryOptions,
}

#[derive(Debug, Clone, Default, Args)]
pub struct RegistryOptions {
    /// Registry user [default: the credentials stored by docker or podman].
    #[arg(long, value_name = "USER", requires = "password_file")]
    pub login: Option<String>,
    /// File with the password or token of --login; - reads standard input.
    #[arg(long, value_name = "FILE", requires = "login")]
    pub password_file: Option<PathBuf>,
    /// Connect to the registry without TLS. Needed only for a registry on another host.
    #[arg(long)]
    pub plain_http: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Datasource {
    /// A volume that cloud-init reads.
    Nocloud,
    /// Only the EC2 metadata service. cloud-init then generates its own SSH host key.
    Ec2,
    /// NoCloud over HTTP: any program in the guest may read it without a token.
    NocloudNet,
    /// An OpenStack config drive, which FreeBSD's nuageinit needs.
    ConfigDrive,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum DiskFormat {
    Raw,
    Qcow2,
    Vmdk,
    Vdi,
    Vhd,
    Vhdx,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    Qcow2,
    Raw,
    Vmdk,
    Vdi,
    Vhd,
    Ova,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Recipient {
    /// Name of the other project.
    #[arg(long, value_name = "PROJECT")]
    pub with: Option<String>,
    /// All child projects of this project, including later ones.
    #[arg(long)]
    pub children: bool,
}
