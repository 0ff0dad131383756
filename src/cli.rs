//! The command line. `clap` parses the arguments into a [`Cli`]. The doc comments on the items
//! below are the text of `--help`.

mod groups;
pub(crate) mod usage;

use clap::{Parser, Subcommand};
use cluster_tools::backup::args::{BackupArgs, RestoreArgs};
use cluster_tools::demo::args::{DemoArgs, LiarArgs};
use cluster_tools::environment;
use cluster_tools::init::args::InitArgs;
use cluster_tools::listen::args::ListenArgs;
use cluster_tools::members::args::ClientCommand;
use cluster_tools::monitor::args::{DashboardArgs, ExporterArgs};
use cluster_tools::retire::args::RetireArgs;
use cluster_tools::send::args::SendArgs;
use cluster_tools::server::args::ServerCommand;
use cluster_tools::status::args::StatusArgs;
use cluster_tools::trial_boot::TrialBootArgs;
use cluster_tools::up::args::UpArgs;
use coordinate_tools::args::CoordinateCommand;
use coordinate_tools::databases::args::CoordinatorArgs;
use coordinate_tools::watchdog::args::{WatchdogArgs, WatchedArgs};
use guest_replica::VERSION;

use crate::manual::args::{CompletionsArgs, ManArgs};
use crate::role::args::{GuardArgs, GuardedArgs, GuestArgs, RoleArgs};
use cluster_tools::generation;

/// DifATo puts messages in one order, and stands in for etcd, even if one replica lies.
#[derive(Parser)]
#[command(name = "difato", version = VERSION, after_help = environment::HELP, verbatim_doc_comment)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The subcommands.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Create, run or restore a cluster, or change its keys and servers.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Set up a client's machine, or add, revoke, rotate or list clients.
    #[command(subcommand)]
    Client(ClientCommand),
    /// Convert a stopped folder of an earlier release.
    Migrate(cluster_tools::migrate::args::MigrateArgs),
    #[command(flatten)]
    Coordinate(CoordinateCommand),
    /// Bring deleted or changed entries back, from an earlier revision or a backup.
    PutBack(coordinate_tools::put_back::args::PutBackArgs),
    /// Chat with your team; the servers can neither read, forge nor reorder messages.
    #[cfg(feature = "chat")]
    Chat(chat::Arguments),
    /// Tell one replica of a database whether it writes or copies.
    Coordinator(CoordinatorArgs),
    /// The process that stops the command of `difato lock` or `difato coordinator` in time.
    #[command(hide = true)]
    Watchdog(WatchdogArgs),
    /// The command, as the watchdog runs it.
    #[command(hide = true)]
    Watched(WatchedArgs),
    /// Run the host agent, the trusted process of one server.
    HostAgent(RoleArgs),
    /// Run the guest process of one server.
    GuestReplica(GuestArgs),
    /// Send messages, and print the order number and the reply of each.
    Send(SendArgs),
    /// Print the ordered messages.
    Listen(ListenArgs),
    /// Measure latency and throughput.
    #[cfg(feature = "bench")]
    Bench(benchmarks::args::BenchArgs),
    /// Show the state of every server, and whether the cluster can order requests.
    Status(StatusArgs),
    /// Serve the status of all servers to Prometheus, with /healthz and /readyz.
    Exporter(ExporterArgs),
    /// Show the cluster live on a web page, on loopback.
    Dashboard(DashboardArgs),
    /// Run the guest of one server, and replace it with a clean one when due.
    Guard(GuardArgs),
    /// The guest's command, as the guard runs it.
    #[command(hide = true)]
    Guarded(GuardedArgs),
    /// Mark a server as permanently gone, so that the others do not wait for it.
    Retire(RetireArgs),
    /// Run, install, upgrade or move a server.
    #[command(subcommand)]
    Server(ServerCommand),
    /// Save the state of a whole cluster in one file, or check such a file.
    Backup(BackupArgs),
    /// Create a new cluster's folder from a backup, with the old keys.
    Restore(RestoreArgs),
    /// Show on a temporary cluster that a lock survives a break-in, and measure the speed.
    Demo(DemoArgs),
    /// The guest that lies in the temporary cluster of `difato demo`.
    #[command(hide = true)]
    DemoLiar(LiarArgs),
    /// Boot a guest once, before an installation or an upgrade changes this host.
    #[command(hide = true)]
    TrialBoot(TrialBootArgs),
    /// Run another protocol, Streamlet or BFT2F, as processes on this machine.
    #[cfg(feature = "rivals")]
    Rival(rivals::demo::DemoOptions),
    /// One server of `difato rival` or `difato bench rivals`.
    #[command(hide = true)]
    #[cfg(feature = "rivals")]
    RivalServer,
    /// Print the completion script for a shell.
    Completions(CompletionsArgs),
    /// Write the man pages into a folder.
    Man(ManArgs),
    /// One process of the ring that `bench load --floor` measures.
    #[command(hide = true)]
    #[cfg(feature = "bench")]
    FloorNode(benchmarks::floor_node::FloorNodeArgs),
    /// A guest of `bench relay`.
    #[command(hide = true)]
    #[cfg(feature = "bench")]
    RelayedGuest(benchmarks::relayed_guest::RelayedGuestArgs),
}

/// The subcommands of `difato cluster`.
#[derive(Subcommand)]
pub(crate) enum ClusterCommand {
    /// Create the folder of a new cluster, with cluster.toml and all key files.
    Init(InitArgs),
    /// Run every process of a cluster until Ctrl-C; logs go to DIR/logs.
    Up(UpArgs),
    /// Set up, replace, add or remove servers, over ssh and with new keys.
    Change(generation::args::ChangeArgs),
    /// Replace the cluster's state by a backup, over ssh and with new keys.
    #[command(after_help = RESTORE, mut_arg("backup", |file| file.long(None).required(true)))]
    Restore(generation::args::ChangeArgs),
    /// Switch on this release's new features, once all servers are upgraded.
    FinishUpgrade(cluster_tools::finish_upgrade::args::FinishUpgradeArgs),
    /// Fit the capacity to the machines' memory and disks, unless you have set it yourself.
    Fit(cluster_tools::fit::FitArgs),
    /// Save the keys that a restore needs in one file, and move the admin key into that file.
    SaveKeys(cluster_tools::save_keys::SaveKeysArgs),
    /// Set up the hosts' daily backups over ssh and make one now, or list them.
    Backups(cluster_tools::daily_backups::BackupsArgs),
    /// Put lost or damaged key files back into the operator's folder.
    RestoreKeys(cluster_tools::restore_keys::RestoreKeysArgs),
    /// Replace the admin key and all other keys over ssh, as when an operator has left.
    ReplaceKeys(cluster_tools::replace_keys::ReplaceKeysArgs),
    /// Plan a change of servers without ssh, from each host's output of `difato server prepare`.
    Plan(generation::args::PlanArgs),
    /// Make the present servers stop ordering for good, so that the planned ones take over.
    Seal(generation::args::SealArgs),
}

const RESTORE: &str = "\
This is `difato cluster change --backup FILE`. The machines may be the old ones or new ones. Each
needs ssh as root, or sudo without a password. After a failure, run the command again. See
docs/tasks/restore.md.";

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    /// For each line that the changelog has gained since release 0.7.0, the words that it sets as
    /// code.
    fn code_in_changelog() -> Vec<Vec<&'static str>> {
        let (newer, _) = include_str!("../CHANGELOG.md").split_once("\n## 0.7.0\n").unwrap();
        let code = |line: &'static str| line.split('`').skip(1).step_by(2);
        newer.lines().map(|line| code(line).flat_map(str::split_whitespace).collect()).collect()
    }

    #[test]
    fn every_command_and_flag_of_0_7_exists_or_has_a_line_in_the_changelog() {
        let mut root = Cli::command();
        root.build();
        let (code, mut unexplained) = (code_in_changelog(), Vec::new());
        let is_named =
            |words: &[&str]| code.iter().any(|line| words.iter().all(|word| line.contains(word)));
        let released = concat!(
            include_str!("../tests/released/flags-0.7.0.tsv"),
            include_str!("../tests/released/flags-db4257b.tsv")
        );
        for (name, flags) in released.lines().map(|line| line.split_once('\t').unwrap()) {
            let words: Vec<_> = name.split(' ').collect();
            let Some(command) = words.iter().try_fold(&root, |at, word| at.find_subcommand(word))
            else {
                unexplained.extend((!is_named(&words)).then(|| name.to_owned()));
                continue;
            };
            let known: Vec<_> = command.get_arguments().filter_map(clap::Arg::get_long).collect();
            let gone = flags.split_whitespace().filter(|flag| !known.contains(&&flag[2..]));
            unexplained.extend(
                gone.filter(|flag| !is_named(&[&words[..], &[flag]].concat()))
                    .map(|flag| format!("{name} {flag}")),
            );
        }
        assert!(unexplained.is_empty(), "CHANGELOG.md must say what replaces {unexplained:?}");
    }
}
