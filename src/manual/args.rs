//! Arguments of `difato completions` and `difato man`.

use std::path::PathBuf;

use clap::Args;
use clap_complete::Shell;

/// `difato completions`.
#[derive(Args)]
#[command(after_help = SETUP)]
pub(crate) struct CompletionsArgs {
    /// The shell.
    #[arg(ignore_case = true)]
    pub(crate) shell: Shell,
}

const SETUP: &str = "\
The Debian package installs the completions. Otherwise add one line:
  ~/.bashrc                    source <(difato completions bash)
  ~/.zshrc, after compinit     source <(difato completions zsh)
  ~/.config/fish/config.fish   difato completions fish | source";

/// `difato man`.
#[derive(Args)]
pub(crate) struct ManArgs {
    /// The folder for the pages, such as ~/.cargo/share/man/man1. It is created if it is missing.
    #[arg(long, value_name = "FOLDER")]
    pub(crate) out: PathBuf,
}
