//! `difato completions` and `difato man`. The definition of the command line goes in, and a shell's
//! completion script or the man pages come out.

pub(crate) mod args;

use std::fs;
use std::io;
use std::path::Path;

use anyhow::Result;
use clap::{Arg, Command, CommandFactory};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};
use cluster_tools::error::bad_input;
use cluster_tools::output::Output;
use guest_replica::VERSION;

use crate::cli::Cli;
use crate::manual::args::{CompletionsArgs, ManArgs};

/// Runs `difato completions`.
pub(crate) fn print_completions(args: &CompletionsArgs) -> Result<()> {
    // The generator would offer hidden commands, and would panic on a closed stdout.
    let all = Cli::command();
    let mut command =
        Command::new("difato").version(VERSION).subcommands(visible(&all).map(without_old_flags));
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "difato", &mut script);
    let mut output = Output::new();
    output.bytes(&script)?;
    output.flush()
}

/// A command with subcommands loses its hidden flags, which the subcommands have replaced.
fn without_old_flags(command: &Command) -> Command {
    if !command.has_subcommands() || !command.get_arguments().any(Arg::is_hide_set) {
        return command.clone();
    }
    Command::new(command.get_name().to_owned())
        .about(command.get_about().cloned().unwrap_or_default())
        .args(command.get_arguments().filter(|arg| !arg.is_hide_set()).cloned())
        .subcommands(visible(command).cloned())
}

/// Runs `difato man`.
pub(crate) fn write_man_pages(args: &ManArgs) -> Result<()> {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    fs::create_dir_all(&args.out).and_then(|()| write_pages(&command, &args.out)).map_err(|error| {
        bad_input(format!("cannot write to {}: {error}; choose another --out", args.out.display()))
    })
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|inner| !inner.is_hide_set())
}

fn write_pages(command: &Command, folder: &Path) -> io::Result<()> {
    let title = command.get_display_name().unwrap_or(command.get_name()).to_uppercase();
    // An empty date would shift the later fields of the title line.
    let man = Man::new(command.clone()).title(title).date("\"\"");
    let man = man.source(format!("DifATo {VERSION}")).manual("DifATo Manual");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    // The generator's synopsis omits values, and the `--` before a command.
    let usage = command.clone().render_usage().to_string().replace("Usage: ", "");
    Roff::new().control("SH", ["SYNOPSIS"]).text([roman(usage)]).to_writer(&mut page)?;
    man.render_description_section(&mut page)?;
    man.render_options_section(&mut page)?;
    if command.has_subcommands() {
        man.render_subcommands_section(&mut page)?;
    }
    last_sections(command).to_writer(&mut page)?;
    fs::write(folder.join(man.get_filename()), page)?;
    visible(command).try_for_each(|inner| write_pages(inner, folder))
}

fn last_sections(command: &Command) -> Roff {
    let mut roff = Roff::new();
    let variables = command.get_arguments().filter_map(|arg| Some((arg.get_env()?.to_str()?, arg)));
    for (index, (variable, arg)) in variables.enumerate() {
        if index == 0 {
            roff.control("SH", ["ENVIRONMENT"]);
        }
        roff.control("TP", []).text([bold(variable)]);
        roff.text([roman(format!("The default of {arg}."))]);
    }
    if let Some(notes) = command.get_after_help() {
        roff.control("SH", ["NOTES"]);
        for paragraph in notes.to_string().split("\n\n") {
            let is_table = paragraph.contains("  ");
            roff.control("PP", []).control(if is_table { "nf" } else { "fi" }, []);
            for line in paragraph.lines() {
                roff.text([roman(line)]);
            }
        }
    }
    roff
}
