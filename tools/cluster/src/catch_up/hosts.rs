//! Reads the hosts, and makes a majority of them store the folder's catalog. This is the proposer of
//! Paxos (F3). Each attempt merges the newest catalog first, so none overwrites another's change.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use cluster_folder::Folder;
use cluster_folder::cluster_text::first_id;
use shared_registers::cluster::ServerAddresses;

use super::{Goal, confirming, generation, merging};
use crate::output;
use crate::remote::catalog::{self, HostFiles};
use crate::remote::ssh::{self, Prompts, stragglers};
use crate::side_by_side::side_by_side;

const ATTEMPTS: u32 = 6;
/// Rivals pause for a random part of this, times the number of their attempts.
const PAUSE: Duration = Duration::from_millis(700);
/// A ballot that is further above those of `f + 1` hosts is ignored, so none uses up the numbers.
const MAX_BALLOT_LEAD: u64 = 1 << 20;

/// Whether a round has gone on without a host whose login was late.
static HAS_PASSED_A_HOST: AtomicBool = AtomicBool::new(false);

/// While this exists, a majority of the hosts is enough, and a dead one holds nothing up.
pub(crate) struct Urgency(());

impl Urgency {
    pub(crate) fn begin() -> Urgency {
        stragglers::set_urgent(true);
        Urgency(())
    }

    /// Call this once the hosts have the revocation. A slow host then gets the catalog.
    pub(crate) fn end(self, dir: &Path) {
        drop(self);
        if HAS_PASSED_A_HOST.swap(false, Ordering::Relaxed)
            && let Err(why) = settle(dir, Goal::Compare)
        {
            output::eprint(&format!("a slow host may lack the catalog: {why:#}"));
        }
    }
}

impl Drop for Urgency {
    fn drop(&mut self) {
        stragglers::set_urgent(false);
    }
}

pub(super) enum Outcome {
    NotAsked,
    /// No majority has answered, for this reason.
    TooFew(String),
    Compared {
        lag: bool,
    },
}

/// The hosts that have answered, and the trouble with the others.
#[derive(Default)]
struct Round {
    hosts: Vec<HostFiles>,
    failures: Vec<String>,
}

impl Round {
    fn ask(folder: &Folder, servers: &[ServerAddresses], ballot: Option<u64>, goal: Goal) -> Round {
        let mut round = Round::default();
        // A mere comparison needs only a majority, and a revocation must not wait for more.
        let mut servers = servers.to_vec();
        if goal == Goal::Compare || stragglers::is_urgent() {
            for late in stragglers::late_logins(&servers, folder.cluster.f + 1, prompts(goal)) {
                round.fail(&late, "its login is slower than the others");
                servers.retain(|server| server.id != late.id);
                HAS_PASSED_A_HOST.store(true, Ordering::Relaxed);
            }
        }

        let answers = side_by_side(&servers, |server| catalog::read(server, ballot, prompts(goal)));
        for (server, answer) in servers.iter().zip(answers) {
            match answer {
                Ok(host) if first_id(&host.cluster) == first_id(&folder.cluster) => {
                    round.hosts.push(host);
                }
                Ok(_) => round.fail(server, "it belongs to another cluster"),
                Err(why) => round.fail(server, &format!("{why:#}")),
            }
        }
        round
    }

    fn fail(&mut self, server: &ServerAddresses, why: &str) {
        self.failures.push(format!("{}: {why}", ssh::name(server)));
    }

    fn keep_generation_of(&mut self, folder: &Folder) {
        for host in std::mem::take(&mut self.hosts) {
            match host.cluster.id() == folder.cluster.id() {
                true => self.hosts.push(host),
                false => self.fail(&host.server, "it runs another generation"),
            }
        }
    }

    fn first_failure(&self) -> &str {
        self.failures.first().map_or("the others are retired", String::as_str)
    }
}

/// A command that has needed no ssh so far must not wait for a password.
fn prompts(goal: Goal) -> Prompts {
    if goal == Goal::Compare { Prompts::Refused } else { Prompts::Allowed }
}

pub(super) fn settle(dir: &Path, goal: Goal) -> Result<Outcome> {
    let (mut trouble, mut last_ballot) = (String::new(), None);
    for attempt in 1..=ATTEMPTS {
        let folder = Folder::open(dir)?;
        let (cluster, servers) = (&folder.cluster, folder.present_servers());
        let mut round = Round::ask(&folder, &servers, None, goal);
        if generation::follow_hosts(&folder, &round.hosts)? {
            continue;
        }
        round.keep_generation_of(&folder);
        if round.hosts.len() <= cluster.f {
            merging::take_installed_list(dir, &round.hosts)?;
            let why = format!("too few hosts answer over ssh ({})", round.first_failure());
            return Ok(Outcome::TooFew(why));
        }
        let proposal = merging::merge(dir, &round.hosts, goal)?;
        let version = |host: &HostFiles| host.list.as_ref().map_or(0, |it| it.roster.version);
        let lag = round.hosts.iter().any(|host| version(host) < proposal.list_version);
        let stored = if proposal.is_due(&round.hosts, goal) {
            let promised = round.hosts.iter().map(|host| host.ballot).collect();
            let ballot = next_ballot(cluster.f, promised, proposal.ballot);
            // No rival has overtaken the last ballot, so a host cannot write.
            if attempt == ATTEMPTS && last_ballot.is_some_and(|last| ballot - 1 <= last) {
                return Ok(Outcome::TooFew(format!("too few hosts can store ({trouble})")));
            }
            last_ballot = Some(ballot);
            store(&folder, &round.hosts, ballot, goal)?
        } else {
            Ok(())
        };
        match stored {
            Ok(()) => {
                if goal == Goal::Publish {
                    confirming::remind(dir);
                }
                return Ok(Outcome::Compared { lag });
            }
            Err(why) => trouble = why,
        }
        let part = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
        thread::sleep((PAUSE * attempt).mul_f64(part));
    }
    bail!("no majority of the hosts has stored the catalog ({trouble}); run this again")
}

/// One ballot. The inner error says why it has found no majority.
fn store(
    folder: &Folder,
    hosts: &[HostFiles],
    ballot: u64,
    goal: Goal,
) -> Result<Result<(), String>> {
    let (dir, f) = (folder.paths.dir(), folder.cluster.f);
    let servers = Vec::from_iter(hosts.iter().map(|host| host.server));
    let mut round = Round::ask(folder, &servers, Some(ballot), goal);
    round.keep_generation_of(folder);
    if round.hosts.len() <= f {
        return Ok(Err(round.first_failure().to_owned()));
    }
    let proposal = merging::merge(dir, &round.hosts, goal)?;
    let signed = proposal.catalog.sign(ballot, &proposal.key);
    let mut stored = 0;
    for host in std::mem::take(&mut round.hosts) {
        match catalog::store(&host.server, &signed, prompts(goal)) {
            Ok(()) => stored += 1,
            Err(why) => round.fail(&host.server, &format!("{why:#}")),
        }
    }
    if stored <= f {
        return Ok(Err(round.first_failure().to_owned()));
    }
    merging::note_stored(dir, &signed);
    Ok(Ok(()))
}

/// `ballots` are those of more than `f` hosts. `known` is that of the newest signed catalog.
fn next_ballot(f: usize, mut ballots: Vec<u64>, known: u64) -> u64 {
    ballots.sort_unstable();
    let limit = ballots[ballots.len() - 1 - f].max(known).saturating_add(MAX_BALLOT_LEAD);
    ballots.into_iter().filter(|it| *it <= limit).fold(known, Ord::max).saturating_add(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f3_a_ballot_passes_all_others_but_an_absurd_one() {
        assert_eq!(next_ballot(1, vec![3, 9, 0], 0), 10);
        assert_eq!(next_ballot(1, vec![0, 0], 7), 8);
        assert_eq!(next_ballot(1, vec![3, u64::MAX, 4], 2), 5);
        assert_eq!(next_ballot(1, vec![3, u64::MAX], 2), 4);
    }
}
