//! Messages are shared with `cloudctl`, and advise its commands. Customers may have only a browser.

/// Phrases and their replacements, applied in this order. A `*` stands for any text.
const PHRASES: &[(&str, &str)] = &[
    ("with `cloudctl class open`", "under its Hours tab"),
    ("`cloudctl class start` starts", "the Start button starts"),
    ("`cloudctl class reset*`", "the Reset button"),
    ("with `cloudctl class delete`", "with its Delete button"),
    (
        "with `cloudctl class assistant`",
        "under the class's Assistants tab",
    ),
    (
        "with `cloudctl class template --reset`",
        "and reset its servers",
    ),
    ("see `cloudctl budget show`", "see Billing, then Budget"),
    ("`cloudctl budget show`", "the Budget tab under Billing"),
    ("with `cloudctl budget set`", "under Billing, then Budget"),
    ("`cloudctl project quota`", "the Overview"),
    ("`cloudctl start*`", "the Start button"),
    ("`cloudctl reboot *`", "the Reboot button"),
    ("`cloudctl delete`", "the Delete button"),
    ("run `cloudctl unrescue`", "end the rescue"),
    (
        "`cloudctl unrescue *` ends that",
        "end the rescue under Disks",
    ),
    ("run `cloudctl cd insert`", "insert one"),
    ("`cloudctl update NAME --unprotect`", "the Edit form"),
    (
        "`cloudctl show NAME` and `cloudctl logs NAME`",
        "the Overview and Log tabs",
    ),
    ("see `cloudctl logs *`", "see the Log tab"),
    ("`cloudctl why NAME` shows", "a server's History tab shows"),
    (
        "use --force; `cloudctl exec` needs no key",
        "select the checkbox",
    ),
    ("use `cloudctl exec*`", "use the Terminal tab"),
    ("run `cloudctl operation wait *` or", "wait, or run"),
    (
        "run `cloudctl operation cancel *`",
        "cancel that under Servers, then Operations",
    ),
    ("with `cloudctl volume*`", "under Volumes"),
    (
        "see `cloudctl network open`",
        "the button Open its ACL ends that",
    ),
    (
        "`cloudctl image list` and `snapshot list`",
        "Images and Snapshots",
    ),
    (
        "see smaller types with `cloudctl *node list`",
        "try a smaller type, or ask the operator for more room",
    ),
    (
        "see what uses it with `cloudctl list -o wide`,",
        "find what uses it,",
    ),
    (
        "; `cloudctl ssh-key attach *` adds one",
        "; add one, or use the Terminal tab",
    ),
    (
        "; `cloudctl backup create * --all-disks` copies all",
        "; a backup under its Backups tab has all",
    ),
    (
        "`cloudctl route-table list`",
        "Networking, then Route tables",
    ),
    (
        "`cloudctl security-group add-rule *`",
        "the button Open the firewall",
    ),
    (
        "until `cloudctl backup acknowledge`",
        "until you release it",
    ),
    ("names and ids: `cloudctl *`", ""),
    (
        "`cloudctl whoami` shows*PROJECT`",
        "ask an admin for the role",
    ),
];

/// Replaces the commands for which customers have a page.
pub fn for_browser(text: &str) -> String {
    let mut text = text.to_owned();
    // The check saves time, because each row of a list passes through here.
    if text.contains("`cloudctl ") {
        for (phrase, advice) in PHRASES {
            text = replaced(&text, phrase, advice).unwrap_or(text);
        }
    }
    with_servers(&with_plain_quota(text))
}

/// The API's names of quotas, and the console's.
const QUOTAS: [(&str, &str); 8] = [
    ("vcpus", "vCPUs"),
    ("memory_mib", "memory (MiB)"),
    ("disk_mib", "disk space (MiB)"),
    ("image_mib", "space for images (MiB)"),
    ("ssh_keys", "SSH keys"),
    ("exposed_ports", "exposed ports"),
    ("names", "web addresses"),
    ("addresses", "public addresses"),
];

fn with_plain_quota(text: String) -> String {
    let reworded = text.split_once("quota of ").and_then(|(before, rest)| {
        let (resource, after) = rest.split_once(" exceeded: ")?;
        let words = QUOTAS
            .iter()
            .find(|(name, _)| *name == resource)
            .map_or(resource, |(_, words)| words);
        Some(format!(
            "{before}the quota for {words} is too small: {after}"
        ))
    });
    reworded.unwrap_or(text)
}

/// The console says "server" for what the API calls an instance. Names and commands stay as they are.
pub fn with_servers(text: &str) -> String {
    if !text.contains("nstance") {
        return text.to_owned();
    }
    let reword = |word: &str| {
        let bare = word
            .trim_end_matches([' ', ',', '.', ';', ':'])
            .trim_end_matches("'s");
        match bare {
            "instance" | "instances" => word.replace("instance", "server"),
            "Instance" | "Instances" => word.replace("Instance", "Server"),
            _ => word.to_owned(),
        }
    };
    let spans = super::spans(text).map(|(is_code, span)| match is_code {
        true => span.to_owned(),
        false => String::from_iter(span.split_inclusive(' ').map(reword))
            .replace(" an server", " a server"),
    });
    let text = Vec::from_iter(spans).join("`");
    match text.strip_prefix("an server") {
        Some(rest) => format!("a server{rest}"),
        None => text,
    }
}

/// Returns a valid name that resembles the text, such as `my-shop` for `My Shop`. It may be empty.
pub fn name_like(text: &str) -> String {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    let mut name = Vec::from_iter(words.filter(|word| !word.is_empty())).join("-");
    name.truncate(nube_types::limits::NAME_BYTES_MAX);
    name.trim_end_matches('-').to_ascii_lowercase()
}

/// Replaces the first match of `phrase` with `advice`. Returns `None` if there is no match.
fn replaced(text: &str, phrase: &str, advice: &str) -> Option<String> {
    let (start, end) = phrase.split_once('*').unwrap_or((phrase, ""));
    let (before, rest) = text.split_once(start)?;
    let (_, after) = rest.split_once(end)?;
    Some(format!("{before}{advice}{after}"))
}

#[cfg(test)]
mod test {
    use nube_client::error::Error;
    use nube_proto::v1::Instance;

    use super::{for_browser, name_like};
    use crate::view::Problem;

    #[test]
    fn only_commands_with_a_page_are_replaced() {
        assert_eq!(
            for_browser("try `cloudctl start web` or delete `web`"),
            "try the Start button or delete `web`"
        );
        assert_eq!(
            for_browser("run `cloudctl operation wait 1` or `cloudctl operation cancel 1` first"),
            "wait, or cancel that under Servers, then Operations first"
        );
        for kept in ["try `cloudctl ssh web`", "cut off at `cloudctl start w"] {
            assert_eq!(for_browser(kept), kept);
        }
    }

    #[test]
    fn next_steps_and_notes_on_hardware_name_no_command() {
        let error = Error::failed("full").hint("`cloudctl project quota` shows it");
        assert_eq!(
            Problem::from_error(&error).next_step,
            "the Overview shows it"
        );
        let instance = Instance {
            rescue_image_id: "rescue".to_owned(),
            tpm_failed: true,
            ..Default::default()
        };
        for note in nube_present::hardware::notes(&instance) {
            assert!(!for_browser(&note).contains("cloudctl"), "{note}");
        }
    }

    #[test]
    fn instances_are_servers_except_in_names_and_commands() {
        let text =
            "an instance's disk: stop an instance `instance`, or my-instance. Instances stay";
        let reworded = "a server's disk: stop a server `instance`, or my-instance. Servers stay";
        assert_eq!(for_browser(text), reworded);
    }

    #[test]
    fn a_refusal_is_a_sentence_without_the_action_or_the_apis_names() {
        let shown = |status: tonic::Status| {
            Problem::from_error(&Error::from_status("log in", &status)).lines
        };
        let full = tonic::Status::resource_exhausted("quota of disk_mib exceeded: 1 asked for");
        assert_eq!(
            shown(full),
            ["The quota for disk space (MiB) is too small: 1 asked for"]
        );
        assert_eq!(
            shown(tonic::Status::not_found("project `school` not found")),
            ["Project `school` not found"]
        );
    }

    #[test]
    fn a_suggested_name_is_valid() {
        assert_eq!(name_like(" My Shop! "), "my-shop");
        assert_eq!(name_like("日本"), "");
        assert_eq!(name_like(&"ab ".repeat(40)).len(), 62);
    }
}
