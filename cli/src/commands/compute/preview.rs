//! `launch --dry-run`: prints the price, the remaining quota, the placement, and the command that
//! launches exactly this.

use nube_client::error::{Exit, Result};
use nube_present::resource::storage::backup::default_schedule;
use nube_present::text::{amount_mib, escape, money, plural, time};
use nube_proto::rpc;
use nube_proto::v1::{HostFailurePolicy, LaunchPreview, QuotaLeft};

use super::{explain, launch};
use crate::commands::App;
use crate::commands::compute::instance::args::Launch;
use crate::commands::identity::project::args::UNLIMITED;
use crate::output::table::{Fields, Heading, Style, Table, Tone, Value, lines};

/// Further placements are summarized in one line each.
const PLACEMENTS_SHOWN_MAX: usize = 3;

/// Returns the exit code that the launch would have.
pub async fn run(app: &App, args: Launch) -> Result<u8> {
    let client = app.client()?;
    let request = launch::checked_request(&client, args).await?;
    let policy = request.on_host_failure();
    let preview = client.call("preview", rpc::PreviewLaunch(request)).await?;
    let command = command_to_launch(std::env::args(), preview.revision);
    app.output
        .message(&preview, |style| view(style, &preview, policy, &command))?;
    Ok(match preview.refusal.is_empty() {
        true => 0,
        false => Exit::NoCapacity.code(),
    })
}

/// Returns the user's command line, with `--dry-run` and any old condition replaced by
/// `--if-revision`. Arguments after `--` stay as they are.
fn command_to_launch(typed: impl Iterator<Item = String>, revision: u64) -> String {
    let mut arguments = Vec::new();
    let mut skips_value = false;
    let mut separator_index = None;
    for argument in typed {
        if argument == "--" && separator_index.is_none() {
            separator_index = Some(arguments.len());
        }
        if std::mem::take(&mut skips_value) {
            continue;
        }
        let has_separate_value = argument == "--if-revision";
        let is_replaced =
            has_separate_value || argument == "--dry-run" || argument.starts_with("--if-revision=");
        if is_replaced && separator_index.is_none() {
            skips_value = has_separate_value;
            continue;
        }
        arguments.push(quoted(&argument));
    }
    // Flags must precede `--`.
    let flags_end = separator_index.unwrap_or(arguments.len());
    arguments.insert(flags_end, format!("--if-revision {revision}"));
    arguments.join(" ")
}

/// Quotes one argument for a shell.
fn quoted(word: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_=./:,@%+".contains(c);
    match !word.is_empty() && word.chars().all(plain) {
        true => word.to_owned(),
        false => super::guest_access::ssh::quote(word),
    }
}

fn view(style: Style, preview: &LaunchPreview, policy: HostFailurePolicy, command: &str) -> String {
    let month = money(preview.price_nanos_per_month, 2);
    let currency = &preview.currency;
    let price = nube_present::quote::hourly(
        preview.price_nanos_per_hour,
        preview.always_nanos_per_hour,
        currency,
    );
    let runway = preview.runway.as_ref().map(nube_present::budget::runway);
    let backups = preview.backup_schedule.as_ref().map(default_schedule);
    let at = format!("{}, {}", preview.revision, time(preview.time_ms));
    let replaced = "replaced on another host, with a new disk from the image";
    let fields = Fields::new("type", &preview.instance_type)
        .with("price", price)
        .with("", format!("{month} {currency} per month of 730 hours"))
        .with("backups", backups.unwrap_or_default())
        .with("funds", runway.unwrap_or_default())
        .with("room", &preview.room_note)
        .with("revision", at)
        .with_if(policy == HostFailurePolicy::Replace, "if lost", replaced)
        .with_if(
            policy == HostFailurePolicy::Restore,
            "if lost",
            "restored on another host, from its newest backup",
        );
    let mut text = lines(fields);
    if !preview.quota.is_empty() {
        text.push_str(&format!("\n{}", quota(style, &preview.quota)));
    }
    for placement in preview.placements.iter().take(PLACEMENTS_SHOWN_MAX) {
        text.push_str(&format!("\n{}", explain::view(style, placement)));
    }
    let rest = preview
        .placements
        .get(PLACEMENTS_SHOWN_MAX..)
        .unwrap_or(&[]);
    if !rest.is_empty() {
        text.push_str(&format!("\nand {} more:\n", plural(rest.len(), "instance")));
        for placement in rest {
            let host = nube_present::placement::chosen(placement)
                .map_or("no host", nube_present::placement::host_name);
            let line = format!("{} on {host}", placement.instance_name);
            text.push_str(&format!("  {}\n", escape(&line)));
        }
    }
    if preview.refusal.is_empty() {
        let line = "Nothing was launched. To launch exactly this:";
        text.push_str(&format!("\n{line}\n  {}\n", escape(command)));
    } else {
        let mut refusal = preview.refusal.trim_end().lines().map(escape);
        let first = refusal.next().unwrap_or_default();
        text.push_str(&format!("\nThis would be refused: {first}\n"));
        text.extend(refusal.map(|line| format!("  {line}\n")));
    }
    text
}

fn quota(style: Style, quota: &[QuotaLeft]) -> String {
    let mut table = Table::new(
        style,
        &[
            Heading::new("QUOTA"),
            Heading::right("USED"),
            Heading::right("ASKED"),
            Heading::right("LEFT"),
            Heading::right("LIMIT"),
        ],
    );
    for part in quota {
        let (name, is_mib) = match part.resource.strip_suffix("_mib") {
            Some(name) => (name, true),
            None => (part.resource.as_str(), false),
        };
        let text = |amount: u64| match (amount, is_mib) {
            (UNLIMITED, _) => "unlimited".to_owned(),
            (amount, true) => amount_mib(amount),
            (amount, false) => amount.to_string(),
        };
        let fits = part.used.saturating_add(part.asked) <= part.limit;
        let left = match part.limit {
            UNLIMITED => UNLIMITED,
            _ => part.left,
        };
        let tone = if fits { Tone::Neutral } else { Tone::Bad };
        table.row([
            name.into(),
            text(part.used).into(),
            Value::new(text(part.asked), tone),
            text(left).into(),
            text(part.limit).into(),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod test {
    use super::super::explain::test::{redacted, sample};
    use super::*;

    fn preview() -> LaunchPreview {
        let part = |resource: &str, limit: u64, used: u64, asked: u64| QuotaLeft {
            resource: resource.into(),
            limit,
            used,
            asked,
            left: limit.saturating_sub(used + asked),
        };
        LaunchPreview {
            instance_type: "n1.nano".into(),
            revision: 1042,
            price_nanos_per_hour: 2_000_000,
            always_nanos_per_hour: 0,
            price_nanos_per_month: 1_460_000_000,
            currency: "EUR".into(),
            quota: vec![
                part("instances", 10, 3, 1),
                part("vcpus", 20, 3, 1),
                part("memory_mib", 16_384, 384, 128),
                part("disk_mib", UNLIMITED, 3_072, 1_024),
            ],
            placements: vec![sample("web")],
            refusal: String::new(),
            time_ms: 1_790_000_000_000,
            runway: None,
            backup_schedule: None,
            room_note: String::new(),
        }
    }

    #[test]
    fn previews_are_golden() {
        let again = "cloudctl launch micro --name web --if-revision 1042";
        let replace = HostFailurePolicy::Replace;
        let text = view(Style::default(), &preview(), replace, again);
        crate::golden::check_narrow("preview", &text);
        let mut many = preview();
        many.placements = (1..=5).map(|n| redacted(&format!("web-{n}"))).collect();
        many.placements[4].hosts.remove(0);
        (many.quota[0].asked, many.quota[0].left) = (8, 0);
        many.refusal = "quota: instances: 8 asked, 7 left of 10\nask less".into();
        let text = view(Style::default(), &many, HostFailurePolicy::Keep, again);
        assert!(!text.contains("--if-revision"), "{text}");
        crate::golden::check_narrow("preview_refused", &text);
    }

    #[test]
    fn the_command_is_the_one_that_was_typed() {
        let again =
            |line: &[&str]| command_to_launch(line.iter().map(|word| (*word).to_owned()), 7);
        assert_eq!(
            again(&[
                "cloudctl",
                "launch",
                "--dry-run",
                "micro",
                "--label",
                "a=b c"
            ]),
            "cloudctl launch micro --label 'a=b c' --if-revision 7"
        );
        assert_eq!(
            again(&[
                "cloudctl",
                "launch",
                "micro",
                "--if-revision",
                "5",
                "--dry-run"
            ]),
            "cloudctl launch micro --if-revision 7"
        );
        assert_eq!(
            again(&[
                "cloudctl",
                "launch",
                "--if-revision=5",
                "--name",
                "it's",
                "x"
            ]),
            "cloudctl launch --name 'it'\\''s' x --if-revision 7"
        );
        assert_eq!(
            again(&["cloudctl", "launch", "--dry-run", "--", "--dry-run"]),
            "cloudctl launch --if-revision 7 -- --dry-run"
        );
    }
}
