//! Lists the commands in `difato --help` by who needs them, which `clap` cannot do by itself.

use clap::Command;

const GROUPS: [(&str, &[&str]); 5] = [
    ("To try it", &["demo"]),
    (
        "For programs and scripts",
        &["lock", "get", "put", "delete", "watch", "take", "lease", "etcd", "coordinator", "chat"],
    ),
    (
        "For operators",
        &[
            "cluster",
            "status",
            "dashboard",
            "exporter",
            "server",
            "client",
            "backup",
            "put-back",
            "retire",
            "space",
            "settings",
        ],
    ),
    ("For your own application on the plain broadcast", &["send", "listen"]),
    ("Other tools", &["bench", "completions", "man"]),
];

/// The help only names these. The last three are the parts of a server.
const RARELY_NEEDED: [&str; 7] =
    ["forget", "migrate", "restore", "rival", "host-agent", "guest-replica", "guard"];

/// Gives the root command a help text with the groups.
pub(crate) fn grouped(command: Command) -> Command {
    let mut text = String::new();
    for (heading, names) in GROUPS {
        text += &format!("{heading}:\n");
        // A build may leave some commands out.
        for found in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let about = found.get_about().map(ToString::to_string).unwrap_or_default();
            text += &format!("  {:<14} {about}\n", found.get_name());
        }
        text += "\n";
    }
    let rare = RARELY_NEEDED.into_iter().filter(|name| command.find_subcommand(name).is_some());
    text += &format!("Rarely needed: {}.\n\n", Vec::from_iter(rare).join(", "));
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{text}\
         `difato COMMAND --help` and `difato help COMMAND` describe one command.\n\n\
         Options:\n{{options}}{{after-help}}\n"
    ))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn the_help_begins_as_the_readme_does_and_lists_each_command_once() {
        let help = grouped(Cli::command()).render_help().to_string();
        let sentence = include_str!("../../README.md").lines().nth(2).unwrap();
        assert_eq!(help.lines().next(), Some(sentence));
        let closing = help.lines().find(|line| line.starts_with("Rarely needed: ")).unwrap();
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let name = command.get_name();
            let described = help.matches(&format!("\n  {name} ")).count();
            let named = closing.split([' ', ',', '.']).filter(|word| *word == name).count();
            assert_eq!(described + named, 1, "{name}: {help}");
        }
        assert!(GROUPS.iter().map(|(_, names)| names.len()).sum::<usize>() <= 27);
        assert!(help.contains("For operators:\n  cluster "), "{help}");
        assert!(GROUPS.iter().all(|(heading, _)| help.contains(heading)), "{help}");
    }
}
