//! The arguments of `difato etcd take-over` and `difato etcd hand-back`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use cluster_tools::units;

use super::record::Side;
use crate::etcd::limits::LEAST_PAUSE_DEADLINE;

const TAKE_OVER: &str = "\
Run it in the operator's folder. It reaches the machines with ssh and sudo, checks etcd, shows its
plan with the expected pause, and asks. Programs need not be stopped, and etcd's data is never
deleted. If it is cut off or the pause reaches its deadline, etcd's machines finish or undo the move
by themselves. It also goes back to the front ends if etcd has failed after a hand-back. Like
etcdctl, it reads ETCDCTL_USER, ETCDCTL_PASSWORD, ETCDCTL_CERT and ETCDCTL_KEY. See
docs/tasks/moving-from-etcd.md.";

const HAND_BACK: &str = "\
It tries etcd's unit, ends all writes to the space, restores it into a fresh folder for each member,
and starts etcd. If it is cut off or the pause reaches its deadline, etcd's machines finish or undo
the move by themselves. Like etcdctl, it reads ETCDCTL_CERT and ETCDCTL_KEY. See
docs/tasks/moving-from-etcd.md.";

const SETTLE: &str = "\
Run it as root on one of etcd's machines. It needs no cluster folder, and says whether the machine
knows the outcome. The unit difato-etcd-settle does the same by itself, so you need this command
only if that unit's log asks for it. It refuses a --serve that goes against a known outcome. See
docs/tasks/moving-from-etcd.md.";

/// The subcommands of `difato etcd` that work on etcd's machines.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Replace a running etcd by front ends with its addresses, certificates, users and data.
    #[command(after_help = TAKE_OVER)]
    TakeOver(TakeOverArgs),
    /// Go back to etcd, with all that was written since the take-over.
    #[command(after_help = HAND_BACK)]
    HandBack(HandBackArgs),
    /// Finish or undo, on this machine, a take-over or hand-back whose command has ended.
    #[command(after_help = SETTLE)]
    Settle(SettleArgs),
    /// Do that whenever such a command has fallen silent.
    #[command(hide = true)]
    SettleWhenSilent,
    /// Ask the cluster for a step of this machine, with the front end's key.
    #[command(hide = true)]
    MemberQuestion { question: String },
    /// Fail if a front end with these flags would serve beside the etcd of this machine.
    #[command(hide = true)]
    CheckMachine {
        #[arg(last = true)]
        flags: Vec<String>,
    },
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
    /// Accept members that serve other machines without TLS. Their front ends then do so too.
    #[arg(long)]
    pub(super) allow_plain_http: bool,
    #[command(flatten)]
    pub(super) common: MoveArgs,
}

#[derive(Args)]
pub(crate) struct HandBackArgs {
    /// The machines that were taken over [default: found through the folder's client machines].
    #[arg(long, value_name = "A,B,C", num_args = 1..)]
    pub(super) machines: Vec<String>,
    /// Confirm that you have raised etcd's quota, which was too low for the data.
    #[arg(long)]
    pub(super) quota_raised: bool,
    #[command(flatten)]
    pub(super) common: MoveArgs,
}

#[derive(Args)]
pub(crate) struct MoveArgs {
    /// Allow a longer pause before it is ended [default: 30s, or three times the estimate].
    #[arg(long, value_name = "TIME", value_parser = pause_deadline)]
    pub(super) pause_deadline: Option<Duration>,
    /// Carry out the plan without asking.
    #[arg(long)]
    pub(super) yes: bool,
}

fn pause_deadline(text: &str) -> Result<Duration, String> {
    match units::time(text)? {
        time if time >= LEAST_PAUSE_DEADLINE => Ok(time),
        _ => Err(format!("it can only lengthen the deadline of {LEAST_PAUSE_DEADLINE:?}")),
    }
}

#[derive(Args)]
pub(crate) struct SettleArgs {
    /// Who serves if this machine cannot learn the outcome. First ask every machine without it.
    #[arg(long, value_name = "SIDE")]
    pub(super) serve: Option<Side>,
}
