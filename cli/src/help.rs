//! Lists the commands by topic in `cloudctl --help`, which clap cannot do itself.

use clap::Command;

use crate::commands::TOPICS;

pub fn by_topic(command: Command) -> Command {
    // One list for all topics, so that clap aligns and wraps them alike.
    let mut plain = command.clone().help_template("\n{subcommands}");
    let list = plain.render_help().to_string();
    let mut entries: Vec<String> = Vec::new();
    // A line with more than two leading spaces continues the previous command's description.
    for line in list.lines() {
        match entries.last_mut() {
            Some(entry) if line.starts_with("   ") => *entry += &format!("{line}\n"),
            _ => entries.push(format!("  {}\n", line.trim_start())),
        }
    }
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (topic, names) in TOPICS {
        template += &format!("\n{topic} commands:\n");
        for name in names.split(' ') {
            let is_entry_of_command = |entry: &&String| entry.starts_with(&format!("  {name} "));
            template.extend(entries.iter().find(is_entry_of_command).map(String::as_str));
        }
    }
    command.help_template(template + "\nOptions:\n{options}{after-help}")
}

#[cfg(test)]
mod test {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_command_is_listed_once() {
        let mut command = by_topic(crate::args::Cli::command());
        let page = command.render_help().to_string();
        let (list, _) = page.split_once("Options:").expect("options");
        for listed in command
            .get_subcommands()
            .filter(|subcommand| !subcommand.is_hide_set())
        {
            let start = format!("\n  {} ", listed.get_name());
            assert_eq!(list.matches(&start).count(), 1, "{start} in {list}");
        }
    }
}
