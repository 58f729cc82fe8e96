//! Checks the options of `image import`, and translates them for the import pipeline.

use std::path::Path;

use nube_client::error::{Error, Result};
use nube_image::{Firmware, Format, Login, Options};
use nube_proto::{image, v1};

use crate::commands::compute::hardware;
use crate::commands::storage::image::args::{self, ImportOptions};
use crate::files;

impl ImportOptions {
    /// Rejects invalid values up front, instead of after the upload.
    pub(super) fn check(&self) -> Result<()> {
        let checked = [
            self.name
                .as_deref()
                .map(|name| image::check_name(name).map(drop)),
            self.version.as_deref().map(image::check_version),
            self.user.as_deref().map(image::check_user),
        ];
        let checked: std::result::Result<(), _> = checked.into_iter().flatten().collect();
        checked.map_err(|(option, rule)| Error::failed(format!("--{option}: {rule}")))
    }

    pub(super) fn refuse_for_manifests(&self) -> Result<()> {
        let given = [
            ("--user", self.user.is_some()),
            ("--firmware", self.devices.firmware.is_some()),
            ("--datasource", self.datasource.is_some()),
            ("--format", self.format.is_some()),
            ("--kernel", self.kernel.is_some()),
            ("an option for devices", self.devices.message().is_some()),
            ("--sha256", self.sha256.is_some()),
            ("--login", self.registry.login.is_some()),
            ("--plain-http", self.registry.plain_http),
        ];
        match given.iter().find(|(_, is_given)| *is_given) {
            Some((option, _)) => Err(Error::usage(format!(
                "{option} is for single files; a directory sets it in image.json"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn for_pipeline(&self, source: &str) -> Result<Options> {
        let digest = |text: &String| {
            let digest = nube_types::digest::parse(text);
            digest.map_err(|rule| Error::failed(format!("--sha256 `{text}`: {rule}")))
        };
        Ok(Options {
            name: self.name.clone(),
            user: self.user.clone(),
            firmware: self.devices.firmware.map(|firmware| match firmware {
                hardware::Firmware::Bios => Firmware::Bios,
                hardware::Firmware::Uefi => Firmware::Uefi,
            }),
            datasource: self.datasource.map(|datasource| match datasource {
                args::Datasource::Nocloud => v1::Datasource::Nocloud,
                args::Datasource::Ec2 => v1::Datasource::Ec2,
                args::Datasource::NocloudNet => v1::Datasource::NocloudNet,
                args::Datasource::ConfigDrive => v1::Datasource::ConfigDrive,
            }),
            format: self.format.map(|format| match format {
                args::DiskFormat::Raw => Format::Raw,
                args::DiskFormat::Qcow2 => Format::Qcow2,
                args::DiskFormat::Vmdk => Format::Vmdk,
                args::DiskFormat::Vdi => Format::Vdi,
                args::DiskFormat::Vhd => Format::Vhd,
                args::DiskFormat::Vhdx => Format::Vhdx,
            }),
            sha256: self.sha256.as_ref().map(digest).transpose()?,
            checksum: None,
            hardware: self.devices.choice(),
            has_kernel: self.kernel.is_some(),
            login: self.login(source)?,
            plain_http: self.registry.plain_http,
            data_disks_max: match self.boot_disk_only {
                true => 0,
                false => nube_types::limits::VOLUMES_PER_INSTANCE_MAX.into(),
            },
        })
    }

    fn login(&self, source: &str) -> Result<Option<Login>> {
        let (Some(user), Some(file)) = (&self.registry.login, &self.registry.password_file) else {
            return Ok(None);
        };
        if source == "-" && file == Path::new("-") {
            return Err(Error::usage(
                "--login is for registries, not for standard input",
            ));
        }
        // A password may start with `#` or a space.
        let password = files::read_text(file)?.trim_end_matches('\n').to_owned();
        let user = user.clone();
        Ok(Some(Login::Password { user, password }))
    }
}
