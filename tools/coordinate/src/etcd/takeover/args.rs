//! The arguments of `difato etcd take-over` and `difato etcd hand-back`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

const TAKE_OVER: &str = "\
Run it in the operator's folder. It reaches the machines with ssh and sudo, checks etcd, shows its
plan with the expected pause, and asks. Programs need not be stopped, and etcd's data is never
deleted. If it is interrupted, run it again. See docs/tasks/moving-from-etcd.md.";

const HAND_BACK: &str = "\
It ends all writes to the space, restores it into a fresh folder for each member, and starts etcd.
If it is interrupted, run it again. See docs/tasks/moving-from-etcd.md.";

/// The subcommands of `difato etcd` that work on etcd's machines.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Replace a running etcd by front ends with its addresses, certificates, users and data.
    #[command(after_help = TAKE_OVER)]
    TakeOver(TakeOverArgs),
    /// Go back to etcd, with all that was written since the take-over.
    #[command(after_help = HAND_BACK)]
    HandBack(HandBackArgs),
    /// Run the steps that take-over and hand-back send to this machine.
    #[command(hide = true)]
    MemberSteps,
    /// Keep copies of etcd's certificates that the front end may read.
    #[command(hide = true)]
    CopyCertificates,
    /// Renew the certificates of etcd that kubeadm no longer renews.
    #[command(hide = true)]
    RenewKubeadmCertificates,
}

#[derive(Args)]
pub(crate) struct TakeOverArgs {
    /// The machines of all members of etcd, as ssh names them, with commas.
    #[arg(long, value_name = "A,B,C", required = true, num_args = 1..)]
    pub(super) machines: Vec<String>,
    /// The file difato.deb, for machines that lack it.
    #[arg(long, value_name = "FILE")]
    pub(super) package: Option<PathBuf>,
    /// Carry out the plan without asking.
    #[arg(long)]
    pub(super) yes: bool,
}

#[derive(Args)]
pub(crate) struct HandBackArgs {
    /// The machines that were taken over [default: found through the folder's client machines].
    #[arg(long, value_name = "A,B,C", num_args = 1..)]
    pub(super) machines: Vec<String>,
    /// Confirm that you have raised etcd's quota, which was too low for the data.
    #[arg(long)]
    pub(super) quota_raised: bool,
    /// Carry out the plan without asking.
    #[arg(long)]
    pub(super) yes: bool,
}
