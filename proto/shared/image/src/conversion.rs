//! The import that an agent runs in its sandbox, for a caller without `cloudctl`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nube_disk::boot::Firmware;
use nube_disk::checksums::{Algorithm, Checksum};
use nube_proto::agent::v1::ConvertTarget;
use nube_proto::host::conversion::{DISK, ERROR, IMAGE, REQUEST, SOURCE, WORD};
use nube_proto::v1;
use prost::Message;

use crate::error::{Context, Error, Result};
use crate::{Options, Silent, prepare};

const CACHE_VARIABLE: &str = "XDG_CACHE_HOME";
const SHA512_HEX_DIGITS: usize = 128;

/// Converts the options of a catalog entry to the request that a host gets.
pub fn request(options: &Options) -> ConvertTarget {
    let firmware = options.firmware.map(|firmware| match firmware {
        Firmware::Bios => v1::Firmware::Bios,
        Firmware::Uefi => v1::Firmware::Uefi,
    });
    ConvertTarget {
        user: options.user.clone().unwrap_or_default(),
        firmware: firmware.unwrap_or_default().into(),
        datasource: options.datasource.unwrap_or_default().into(),
        checksum: options
            .checksum
            .as_ref()
            .map(|checksum| checksum.digest.clone())
            .unwrap_or_default(),
    }
}

fn options(request: ConvertTarget) -> Options {
    let algorithm = if request.checksum.len() == SHA512_HEX_DIGITS {
        Algorithm::Sha512
    } else {
        Algorithm::Sha256
    };
    Options {
        firmware: match request.firmware() {
            v1::Firmware::Unspecified => None,
            v1::Firmware::Bios => Some(Firmware::Bios),
            v1::Firmware::Uefi => Some(Firmware::Uefi),
        },
        datasource: Some(request.datasource())
            .filter(|datasource| *datasource != v1::Datasource::Unspecified),
        user: Some(request.user).filter(|user| !user.is_empty()),
        checksum: Some(request.checksum)
            .filter(|digest| !digest.is_empty())
            .map(|digest| Checksum {
                algorithm,
                file: String::new(),
                digest,
            }),
        data_disks_max: 1,
        ..Options::default()
    }
}

/// Call this first in `main`. It returns an exit code if an agent has started this process.
pub fn enter() -> Option<u8> {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != WORD {
        return None;
    }
    let directory = arguments.next()?;
    // The agent passes no environment, so the process executes itself again with one.
    if std::env::var_os(CACHE_VARIABLE).is_none() {
        let mut command = Command::new("/proc/self/exe");
        let error = command
            .arg(WORD)
            .arg(&directory)
            .env(CACHE_VARIABLE, &directory)
            .env("PATH", "/usr/bin")
            .exec();
        eprintln!("{error}");
        return Some(2);
    }
    let Err(error) = convert(Path::new(&directory)) else {
        return Some(0);
    };
    let text = error
        .in_one_line()
        .replace(&format!("`{SOURCE}`"), "the file");
    Some(if fs::write(ERROR, text).is_ok() { 1 } else { 2 })
}

fn convert(directory: &Path) -> Result<()> {
    std::env::set_current_dir(directory).context("the directory")?;
    let encoded = fs::read(REQUEST).context(REQUEST)?;
    let request = ConvertTarget::decode(&*encoded).context(REQUEST)?;
    let prepared = prepare(SOURCE, &options(request), &Silent)?;
    if !prepared.data_disks.is_empty() {
        return Err(Error::failed("this VM has several disks")
            .hint("`cloudctl image import` imports the others as volumes"));
    }
    fs::rename(&prepared.path, DISK).context(DISK)?;
    fs::write(IMAGE, prepared.image.encode_to_vec()).context(IMAGE)
}
