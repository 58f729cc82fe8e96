//! The first screen of `cloudctl --help`, and the list of all commands by topic in `cloudctl help`.

use clap::{Args, Command, CommandFactory};
use nube_client::error::{Error, Result};

use crate::args::Cli;

const FIRST_SCREEN: &str = "\
{about}

{usage-heading} {usage}

Everyday commands:
  login URL     Log in to a cluster
  web           Open the web console
  launch IMAGE  Start a new server
  list          List your servers; `show NAME` has the details
  ssh NAME      Log in to a server; `exec` and `cp` need no SSH
  stop NAME     Stop a server; `start` and `reboot` are alike
  resize NAME   Change its type, or grow its disk
  clone NAME    Launch copies of it
  publish NAME  Give its web server a name with HTTPS
  delete NAME   Delete it with its disk
  bill          Show what you have used, and its cost

Groups of commands:
  ssh-key         The keys with which you log in to servers
  image           What servers boot from
  volume          Disks that outlive servers
  backup          Backups and their schedules
  network         Private networks
  security-group  Firewall rules
  project         Projects and their quotas
  user            The people of a project
  class           A server for each person of a roster
  invoice         Invoices and their details
  node, cluster   Hosts and controllers, for the operator

No cluster yet? `cloudctl up` starts a trial, and `cloudctl init` a real one.

More help:
  cloudctl COMMAND --help  The options of a command, or the commands of a group
  cloudctl help            All commands, the global options and the exit codes
";

/// The topics of `cloudctl help`. A new command goes under its resource, so only a new resource is
/// added here.
pub const TOPICS: [(&str, &str); 12] = [
    (
        "Instance",
        "launch list show start stop reboot sleep wake timetable resize update rebuild rescue \
         unrescue clone move delete label top identity type",
    ),
    (
        "Guest access",
        "ssh scp exec cp console screen screenshot password logs port-forward ssh-key ssh-config inventory",
    ),
    ("Scaling", "scaling-group launch-template"),
    ("Image", "image snapshot"),
    ("Storage", "volume backup restore cd"),
    (
        "Network",
        "network subnet gateway nat-gateway route-table security-group prefix-list address expose \
         unexpose publish unpublish load-balancer explain-path uplink segment lab",
    ),
    (
        "Billing",
        "bill invoice budget credit price webhook customer",
    ),
    (
        "Project",
        "project child class invite user principal access-key whoami",
    ),
    (
        "Diagnostic",
        "status doctor why explain events watch operation",
    ),
    (
        "Cluster",
        "init join up down node cluster site mail install-packages",
    ),
    ("Client", "web aws login logout context completion man help"),
    ("Shorthand", "rename scale"),
];

/// List all commands, or show the help of one.
#[derive(Debug, Args)]
pub struct Help {
    /// A command, such as `volume create`.
    #[arg(value_name = "COMMAND")]
    words: Vec<String>,
}

/// Returns the page that `cloudctl help` prints.
pub fn page(help: &Help) -> Result<String> {
    let mut root = by_topic(Cli::command());
    root.build();
    let mut command = &mut root;
    for word in &help.words {
        command = command.find_subcommand_mut(word).ok_or_else(|| {
            Error::usage(format!("`{}` is no command", help.words.join(" ")))
                .hint("`cloudctl help` lists them")
        })?;
    }
    let page = match help.words.is_empty() {
        true => command.render_help(),
        false => command.render_long_help(),
    };
    Ok(page.to_string())
}

pub fn first_screen(command: Command) -> Command {
    command.help_template(FIRST_SCREEN)
}

/// Makes the command's help list its subcommands by topic, which clap cannot do itself.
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

    #[test]
    fn the_first_screen_is_short_and_names_real_commands() {
        let mut root = first_screen(Cli::command().term_width(80));
        let screen = root.render_long_help().to_string();
        assert!(screen.lines().count() <= 40, "{screen}");
        crate::golden::check_narrow("first_screen", &screen);
        let entries = screen.lines().filter_map(|line| line.strip_prefix("  "));
        let names = entries.filter_map(|entry| entry.split([' ', ',']).next());
        for name in names.filter(|name| *name != "cloudctl") {
            assert!(root.find_subcommand(name).is_some(), "{name}");
        }
    }

    /// The number of top-level commands that are not groups must not grow.
    #[test]
    fn a_new_command_goes_under_a_resource() {
        let root = Cli::command();
        let is_verb = |command: &&Command| !command.has_subcommands() && !command.is_hide_set();
        assert_eq!(root.get_subcommands().filter(is_verb).count(), 58);
    }
}
