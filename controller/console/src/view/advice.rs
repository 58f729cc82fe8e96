//! Messages are shared with `cloudctl`, and advise its commands. Customers may have only a browser.

/// Phrases and their replacements, applied in this order. A `*` stands for any text.
const PHRASES: &[(&str, &str)] = &[
    ("see `cloudctl budget show`", "see Bill, then Budget"),
    ("`cloudctl budget show`", "the Budget tab under Bill"),
    ("with `cloudctl budget set`", "under Bill, then Budget"),
    ("`cloudctl project quota`", "the Overview"),
    ("`cloudctl start*`", "the Start button"),
    ("`cloudctl reboot *`", "the Reboot button"),
    ("`cloudctl delete`", "the Delete button"),
    ("run `cloudctl unrescue`", "end the rescue"),
    (
        "`cloudctl unrescue *` ends that",
        "end the rescue under Manage",
    ),
    ("run `cloudctl cd insert`", "insert one"),
    ("`cloudctl update NAME --unprotect`", "the Edit form"),
    (
        "`cloudctl show NAME` and `cloudctl logs NAME`",
        "the Details and Log tabs",
    ),
    ("see `cloudctl logs *`", "see the Log tab"),
    (
        "`cloudctl why NAME` shows",
        "an instance's Timeline tab shows",
    ),
    (
        "use --force; `cloudctl exec` needs no key",
        "select the checkbox",
    ),
    ("use `cloudctl exec*`", "use the Terminal tab"),
    ("run `cloudctl operation wait *` or", "wait, or run"),
    (
        "run `cloudctl operation cancel *`",
        "cancel that under Operations",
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
        "see the capacity of each host with `cloudctl *type list`",
        "try a smaller type",
    ),
    (
        "see what uses it with `cloudctl list -o wide`,",
        "find what uses it,",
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
    text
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

    use super::for_browser;
    use crate::view::Problem;

    #[test]
    fn only_commands_with_a_page_are_replaced() {
        assert_eq!(
            for_browser("try `cloudctl start web` or delete `web`"),
            "try the Start button or delete `web`"
        );
        assert_eq!(
            for_browser("run `cloudctl operation wait 1` or `cloudctl operation cancel 1` first"),
            "wait, or cancel that under Operations first"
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
}
