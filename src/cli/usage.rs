//! Parses the command line. The arguments go in, and a [`Cli`] or one line about the mistake comes
//! out. That line repeats the user's words exactly, and suggests what was meant.

use std::error::Error as _;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};
use clap::{Command, CommandFactory, FromArgMatches};
use cluster_tools::{environment, output};
use coordinate_tools::etcd::args::with_two_dashes;
use coordination_client::escape::escape;

use super::Cli;
use super::groups::grouped;

/// Parses this process's arguments. Otherwise prints the help or the mistake, and returns the exit
/// code.
pub(crate) fn parse() -> Result<Cli, ExitCode> {
    let command = environment::use_installed_client(grouped(Cli::command()));
    let words = with_two_dashes(std::env::args_os());
    let matches = environment::ignore_empty(command).try_get_matches_from(words);
    matches.and_then(|matches| Cli::from_arg_matches(&matches)).map_err(|error| {
        let is_help = error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
        let code = ExitCode::from(if error.use_stderr() { 2 } else { 0 });
        if is_help || !error.use_stderr() {
            let _ = error.print();
        } else {
            let words = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
            output::eprint(&sentence(error, &Vec::from_iter(words)));
        }
        code
    })
}

/// Describes the mistake in the command line `words`.
fn sentence(error: Error, words: &[String]) -> String {
    let command = innermost_command(words);
    // `clap` takes any word that follows the flags of `bench` for a subcommand.
    if let (ErrorKind::ArgumentConflict, [word]) =
        (error.kind(), context(&error, ContextKind::InvalidSubcommand))
    {
        return printable(&match command.get_name() == word {
            true => format!("options come before the command '{word}'; put them after it"),
            false => format!("unexpected argument '{word}' found; add --help to see the usage"),
        });
    }
    let advice = about_etcdctl(&error, words)
        .or_else(|| similar_name(&error, &command).map(|name| format!("did you mean '{name}'?")))
        .or_else(|| about_variables(&error, &command, words))
        .or_else(|| about_position(&error, &command))
        .unwrap_or_else(|| "add --help to see the usage".into());
    printable(&format!("{}; {advice}", mistake(error)))
}

fn innermost_command(words: &[String]) -> Command {
    let mut root = Cli::command();
    root.build();
    words.iter().fold(&root, |at, word| at.find_subcommand(word).unwrap_or(at)).clone()
}

fn context(error: &Error, kind: ContextKind) -> &[String] {
    match error.get(kind) {
        Some(ContextValue::String(one)) => std::slice::from_ref(one),
        Some(ContextValue::Strings(all)) => all,
        _ => &[],
    }
}

/// The first paragraph of `clap`'s message, on one line. The others repeat the usage.
fn mistake(mut error: Error) -> String {
    use ContextKind::{InvalidArg, InvalidSubcommand, InvalidValue};
    if let ([arg], [value], Some(why)) =
        (context(&error, InvalidArg), context(&error, InvalidValue), error.source())
    {
        return format!("invalid value '{value}' for '{arg}': {why}");
    }
    // A line break in the user's words must not end the paragraph.
    for kind in [InvalidArg, InvalidSubcommand, InvalidValue] {
        if let Some(ContextValue::String(word)) = error.get(kind) {
            error.insert(kind, ContextValue::String(printable(word)));
        }
    }
    let text = error.to_string();
    let mut lines = text.lines().map(str::trim).take_while(|line| !line.is_empty());
    let first = lines.next().unwrap_or_default().trim_start_matches("error: ");
    format!("{first} {}", Vec::from_iter(lines).join(", ")).trim_end().to_owned()
}

fn printable(text: &str) -> String {
    let one = |c: char| if c.is_control() { escape(c.to_string().as_bytes()) } else { c.into() };
    text.chars().map(one).collect()
}

/// Names our command for one of `etcdctl`, whose name resembles none of ours.
fn about_etcdctl(error: &Error, words: &[String]) -> Option<String> {
    let [typed] = context(error, ContextKind::InvalidSubcommand) else { return None };
    let mut before = words.iter().take_while(|word| *word != typed);
    if !before.all(|word| ["cluster", "etcd", "help"].contains(&word.as_str())) {
        return None;
    }
    let advice = match typed.to_lowercase().as_str() {
        "compact" | "compaction" => "'difato forget' drops the history before a revision",
        "snapshot" => "'difato backup' saves a cluster, and 'difato cluster restore' restores it",
        "member" | "members" => {
            "'difato status' lists the servers, and 'difato cluster change' adds or removes them"
        }
        _ => return None,
    };
    Some(advice.to_owned())
}

/// The command, flag or value that the user probably meant.
fn similar_name(error: &Error, command: &Command) -> Option<String> {
    use ContextKind::{InvalidSubcommand, SuggestedArg, SuggestedSubcommand, SuggestedValue};
    let is_visible = |name: &str| command.find_subcommand(name).is_some_and(|c| !c.is_hide_set());
    if let [typed] = context(error, InvalidSubcommand) {
        let typed = typed.to_lowercase();
        if is_visible(&typed) {
            return Some(typed);
        }
        // `difato init` for `difato cluster init`.
        let groups = command.get_subcommands().filter(|group| group.get_name() != "help");
        let groups = groups.filter(|group| group.find_subcommand(&typed).is_some());
        let full = Vec::from_iter(groups.map(|group| format!("{} {typed}", group.get_name())));
        if !full.is_empty() {
            return Some(full.join("' or '"));
        }
        // The best one is last.
        return context(error, SuggestedSubcommand).iter().rfind(|name| is_visible(name)).cloned();
    }
    context(error, SuggestedArg).last().or(context(error, SuggestedValue).last()).cloned()
}

/// Names the variables that can replace missing arguments, or the one that holds a bad value.
fn about_variables(error: &Error, command: &Command, words: &[String]) -> Option<String> {
    let named = context(error, ContextKind::InvalidArg);
    let args = command.get_arguments().filter(|arg| named.contains(&arg.to_string()));
    let variables = Vec::from_iter(args.filter_map(|arg| arg.get_env()?.to_str()));
    let first = variables.first()?;
    if error.kind() == ErrorKind::MissingRequiredArgument {
        return Some(format!("you can also set {}", variables.join(" and ")));
    }
    let value = context(error, ContextKind::InvalidValue).first()?;
    let flag = named.first()?.split(' ').next()?;
    let is_typed = words.iter().any(|word| word.starts_with(flag));
    (!is_typed && environment::value(first)? == **value).then(|| format!("correct {first}"))
}

/// Helps with a flag in the wrong place, and with a value that looks like a flag.
fn about_position(error: &Error, command: &Command) -> Option<String> {
    let typed = context(error, ContextKind::InvalidArg).first()?;
    if error.kind() != ErrorKind::UnknownArgument {
        return None;
    }
    let mut flags = command.get_arguments().filter_map(|arg| arg.get_long());
    if flags.any(|flag| typed.strip_prefix("--") == Some(flag)) {
        return Some(format!("put {typed} after '{}'", command.get_name()));
    }
    let first = command.get_positionals().next()?;
    match typed.strip_prefix("--") {
        Some(name) => (first.get_id() == name).then(|| format!("give {first} without {typed}")),
        None => typed.starts_with('-').then(|| "put -- before a value that begins with -".into()),
    }
}

#[cfg(test)]
mod tests;
