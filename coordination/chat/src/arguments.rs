//! The command line. The doc comments are the text of `--help`.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Args, Subcommand};

use crate::{bench, text, typed};

/// The arguments of `difato chat`.
#[derive(Args)]
#[command(after_help = typed::HELP)]
pub struct Arguments {
    /// The folder of the chat's first cluster.
    #[arg(long, global = true, env = "DIFATO_DIR")]
    pub(crate) dir: Option<PathBuf>,
    /// The client id. Changes are always made as client 0 [default: for a subcommand 0, if its key
    /// is here; else the smallest free id above 0].
    #[arg(long, global = true, env = "DIFATO_CLIENT")]
    pub(crate) client: Option<u32>,
    /// Print one JSON object per line.
    #[arg(long, global = true)]
    pub json: bool,
    /// The topic to enter. Its first use creates it.
    #[arg(long, default_value = "general", value_parser = text::label)]
    pub(crate) topic: String,
    /// Also serve a page for the browser on this loopback address, such as 127.0.0.1:8080.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) web: Option<String>,
    /// Keep printing messages after standard input has ended.
    #[arg(long)]
    pub(crate) follow: bool,
    /// The folder for waiting messages, and for where you stopped reading [default: DIR/chat].
    #[arg(long, value_name = "FOLDER")]
    pub(crate) state: Option<PathBuf>,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

impl Arguments {
    /// The plan of `difato chat bench`, for which the caller has to start a cluster.
    pub fn bench(&self) -> Option<&bench::Plan> {
        if let Some(Command::Bench(plan)) = &self.command { Some(plan) } else { None }
    }
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Set up the chat, as client 0. Repeating it does no harm.
    ///
    /// A full chat refuses new messages. This also gives that rule to a chat that drops its oldest.
    Init {
        /// The people and their client ids, such as oncall=3.
        #[arg(value_name = "NAME=CLIENT", value_parser = person)]
        people: Vec<(String, u32)>,
    },
    /// Let more people write, and read the whole log.
    Invite {
        /// The people and their client ids, such as intern=5.
        #[arg(value_name = "NAME=CLIENT", value_parser = person, required = true)]
        people: Vec<(String, u32)>,
    },
    /// Remove a person. New messages use a new key.
    Remove {
        /// The person's name.
        name: String,
    },
    /// List the people and their client ids.
    People,
    /// List the topics, their clusters, and who is online.
    Topics,
    /// Print the whole log of a topic.
    Export {
        /// The topic.
        #[arg(value_parser = text::label)]
        topic: String,
    },
    /// Delete the old messages of a topic for good, to make room in a full chat.
    Trim {
        /// The topic.
        #[arg(value_parser = text::label)]
        topic: String,
        /// How many of its last messages stay. With 0, none does.
        #[arg(long, value_name = "N")]
        keep: usize,
    },
    /// Add or list the clusters that serve topics.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Close a topic, copy its log to another cluster, and open it there.
    Move {
        /// The topic.
        #[arg(value_parser = text::label)]
        topic: String,
        /// The name or the folder of the cluster.
        cluster: String,
    },
    /// Measure delay and throughput on a temporary cluster.
    Bench(bench::Plan),
}

#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Add a cluster. Each person needs the same client id there.
    Add {
        /// Its folder, with the key of its client 0.
        #[arg(value_name = "DIR")]
        folder: PathBuf,
        /// Its name [default: the name of the folder].
        #[arg(long)]
        name: Option<String>,
    },
    /// List the clusters, and how many people are online in each.
    List,
}

fn person(typed: &str) -> Result<(String, u32)> {
    let form = "give a name and a client id, such as oncall=3";
    let (name, client) = typed.split_once('=').context(form)?;
    Ok((text::name(name)?, client.trim().parse::<u32>().context(form)?))
}
