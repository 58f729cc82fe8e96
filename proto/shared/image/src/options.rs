//! Import options. They override what is detected in the source.

use nube_disk::Format;
use nube_disk::boot::Firmware;
use nube_disk::checksums::Checksum;
use nube_proto::v1::Datasource;
use nube_types::hardware::Choice;

#[derive(Default)]
pub struct Options {
    pub name: Option<String>,
    pub user: Option<String>,
    pub firmware: Option<Firmware>,
    pub datasource: Option<Datasource>,
    pub hardware: Choice,
    /// The host starts a separate kernel, so the disk needs no boot loader.
    pub has_kernel: bool,
    /// The format of the disk, after decompression and unpacking.
    pub format: Option<Format>,
    /// The digest of the file as published, in lower-case hexadecimal.
    pub sha256: Option<String>,
    /// The same, from its vendor's list.
    pub checksum: Option<Checksum>,
    /// The login for a registry. Without it, the logins that Docker and Podman store are used.
    pub login: Option<Login>,
    pub plain_http: bool,
    /// How many disks of an OVF package are converted besides its boot disk.
    pub data_disks_max: usize,
}

/// Has no `Debug`, so that it cannot reach an error or a log.
#[derive(Clone)]
pub enum Login {
    Password {
        user: String,
        password: String,
    },
    /// An identity token: it replaces the password when asking for access tokens.
    Token(String),
}
