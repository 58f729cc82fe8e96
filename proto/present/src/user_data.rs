//! Recognizes the formats of user-data, and says when a guest will not run it as intended.

use nube_proto::v1::{DiskFormat, GuestOs, Image, UserDataSupport};
use serde_yaml_ng::Value;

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
/// YAML with more aliases is not checked, because nested aliases expand exponentially.
const ALIASES_MAX: usize = 2;

/// Returns whether the text begins like one of cloud-init's own formats. A script does not.
pub fn is_for_cloud_init(text: &str) -> bool {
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
    let starts_name =
        |rest: &&str| rest.starts_with(|next: char| next.is_alphanumeric() || "_-".contains(next));
    if text.split('*').skip(1).filter(starts_name).count() > ALIASES_MAX {
        return None;
    }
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

    #[test]
    fn nested_aliases_are_not_expanded() {
        let config = |levels: usize| {
            let level = |level| format!("l{level}: &l{level} [*l{0}, *l{0}]\n", level - 1);
            let nested = String::from_iter((1..=levels).map(level));
            format!("users: [alice]\nl0: &l0 text\n{nested}")
        };
        assert!(cloud_config_warning(&config(ALIASES_MAX / 2), "debian").is_some());
        assert_eq!(cloud_config_warning(&config(ALIASES_MAX), "debian"), None);
    }
}
