//! A replicated SQLite database. `difato coordinator` runs each replica and gives it its role.
//!
//! [`replica`] follows the coordinator, [`store`] turns commits into bytes and back, [`wire`]
//! carries them, and [`shell`] with [`script`] is the client. See `docs/tasks/databases.md`.

#![forbid(unsafe_code)]

mod limits;
mod replica;
mod script;
mod shell;
mod store;
mod wire;

use std::process::ExitCode;

use clap::Parser;

/// A replicated SQLite database.
#[derive(Parser)]
enum Command {
    /// Run a replica, as the command of `difato coordinator NAME --`.
    Replica {
        /// The SQLite file.
        file: String,
        /// The HOST:PORT at which the other replicas reach this one.
        address: String,
        /// Listen on this HOST:PORT instead.
        #[arg(long)]
        listen: Option<String>,
    },
    /// Run the SQL from standard input on whichever replica is the writer.
    Shell {
        /// The HOST:PORT of each replica.
        #[arg(required = true, value_delimiter = ',')]
        replicas: Vec<String>,
    },
}

fn main() -> ExitCode {
    let done = match Command::parse() {
        Command::Replica { file, address, listen } => {
            replica::run(&file, &address, listen.as_ref().unwrap_or(&address))
        }
        Command::Shell { replicas } => shell::run(&replicas),
    };
    let Err(error) = done else { return ExitCode::SUCCESS };
    eprintln!("replicated-sqlite: {error:#}");
    ExitCode::FAILURE
}
