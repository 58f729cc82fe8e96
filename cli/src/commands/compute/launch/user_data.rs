//! Reads user-data and warns if the guest will ignore it.

use std::path::Path;

use nube_client::error::Result;
use nube_proto::v1::{DiskFormat, GuestOs, Image, UserDataSupport};
use nube_types::text;
use serde_yaml_ng::Value;

use crate::files;

const CLOUD_CONFIG: &str = "#cloud-config";
/// Prefixes of cloud-init's other formats, in lower case.
const CLOUD_INIT: [&str; 6] = [
    "#cloud-",
    "#include",
    "#part-handler",
    "## template:",
    "content-type:",
    "mime-version:",
];
/// No prefix in `CLOUD_INIT` is longer than this.
const PREFIX_CHARS_MAX: usize = 20;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";

pub fn read(file: &Path) -> Result<Vec<u8>> {
    Ok(normalize(files::read_argument(file)?))
}

/// Removes byte order marks, leading whitespace and CRLF line endings from scripts and cloud-init
/// formats. Other data, such as gzip, is unchanged.
fn normalize(bytes: Vec<u8>) -> Vec<u8> {
    let Ok(text) = text::decode_only(&bytes) else {
        return bytes;
    };
    let text = text.trim_start();
    let first_line = text.split_inclusive('\n').next().unwrap_or_default();
    if !text.starts_with("#!") && !is_for_cloud_init(text) {
        return bytes;
    }
    // A script with LF line endings may contain CRs on purpose.
    match first_line.ends_with("\r\n") {
        true => text.replace("\r\n", "\n").into_bytes(),
        false => text.into(),
    }
}

fn is_for_cloud_init(text: &str) -> bool {
    let start: String = text.chars().take(PREFIX_CHARS_MAX).collect();
    let start = start.to_ascii_lowercase();
    CLOUD_INIT.iter().any(|prefix| start.starts_with(prefix))
}

/// Returns a warning if the guest will not run the user-data as intended.
pub fn warning(user_data: &[u8], image: &Image) -> Option<String> {
    let name = &image.name;
    // cloudbase-init has formats of its own, such as `#ps1`.
    let is_windows = image.hardware.unwrap_or_default().os() == GuestOs::Windows;
    if user_data.is_empty() || is_windows || image.disk_format() == DiskFormat::Application {
        return None;
    }
    let is_script = user_data.starts_with(b"#!");
    let text = String::from_utf8_lossy(user_data);
    let json = serde_json::from_slice::<serde_json::Value>(user_data);
    let is_for_ignition = json.is_ok_and(|config| config["ignition"]["version"].is_string());
    match image.user_data_support() {
        UserDataSupport::None | UserDataSupport::Unspecified if is_for_ignition => None,
        UserDataSupport::None => Some(format!(
            "no cloud-init was found in `{name}`: user-data runs only if another program reads it"
        )),
        _ if is_script => None,
        UserDataSupport::Scripts => Some(format!(
            "`{name}` runs only scripts that start with `#!`: this user-data will be ignored"
        )),
        _ if text.lines().next().map(str::trim_end) == Some(CLOUD_CONFIG) => {
            cloud_config_warning(&text, &image.user)
        }
        _ if is_for_cloud_init(&text) || user_data.starts_with(GZIP_MAGIC) => None,
        _ => Some(format!(
            "user-data starts with neither `#!` nor `{CLOUD_CONFIG}`: cloud-init will ignore it"
        )),
    }
}

fn cloud_config_warning(text: &str, user: &str) -> Option<String> {
    let config = match serde_yaml_ng::from_str::<Value>(text) {
        Ok(config @ (Value::Mapping(_) | Value::Null)) => config,
        Ok(_) => return Some("user-data is not a YAML mapping: cloud-init will ignore it".into()),
        // cloud-init accepts these, and keeps the last value.
        Err(error) if error.to_string().contains("duplicate entry") => {
            return Some(format!("user-data: {error}; only the last one counts"));
        }
        Err(error) => {
            return Some(format!(
                "user-data is not valid YAML and will not run: {error}"
            ));
        }
    };
    let users = config.get("users")?.as_sequence()?;
    let is_default = |entry: &Value| entry.as_str() == Some("default");
    // cloud-init gives root the keys itself.
    (user != "root" && !users.iter().any(is_default)).then(|| {
        format!(
            "`users` in user-data lacks `default`, so `{user}` gets no SSH key: add `- default`, \
             or log in with `cloudctl ssh -l USER`"
        )
    })
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn editors_leave_no_trace_and_data_is_untouched() {
        let utf16: Vec<u8> = "\u{feff}#!/bin/sh\r\nid\r\n"
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for (saved, sent) in [
            (&utf16[..], &b"#!/bin/sh\nid\n"[..]),
            (
                b"\xef\xbb\xbf\n#cloud-config\r\na: 1\r\n",
                b"#cloud-config\na: 1\n",
            ),
            (
                b"#!/bin/sh\ncat <<E\nGET /\r\nE\n",
                b"#!/bin/sh\ncat <<E\nGET /\r\nE\n",
            ),
            (b"\x1f\x8b\r\n", b"\x1f\x8b\r\n"),
            (b" own format\r\n", b" own format\r\n"),
        ] {
            assert_eq!(normalize(saved.to_vec()), sent);
        }
    }

    #[test]
    fn what_will_not_run_is_predicted() {
        use UserDataSupport::{CloudInit, None as Nothing, Scripts, Unspecified};
        for (support, user_data, expected) in [
            (Scripts, "#!/bin/sh\n", ""),
            (Scripts, "#cloud-config\n", "runs only scripts"),
            (Nothing, "#!/bin/sh\n", "no cloud-init"),
            (Unspecified, r#"{"ignition": {"version": "3.4.0"}}"#, ""),
            (CloudInit, "#cloud-config\nusers: [default, ann]\n", ""),
            (CloudInit, "#cloud-config-archive\n- a\n", ""),
            (
                CloudInit,
                "#cloud-config\nusers:\n- name: ann\n",
                "`debian` gets no SSH key",
            ),
            (CloudInit, "#cloud-config\nruncmd:\n\t- id\n", "line 3"),
            (CloudInit, "#cloud-config\n- id\n", "not a YAML mapping"),
            (
                CloudInit,
                "#cloud-config\na: 1\na: 2\n",
                "only the last one",
            ),
            (Unspecified, "# cloud-config\na: 1\n", "starts with neither"),
        ] {
            let image = Image {
                user: "debian".to_owned(),
                user_data_support: support.into(),
                ..Image::default()
            };
            let found = warning(user_data.as_bytes(), &image).unwrap_or_default();
            assert!(found.contains(expected), "{user_data}: {found}");
            assert_eq!(found.is_empty(), expected.is_empty(), "{found}");
        }
    }
}
