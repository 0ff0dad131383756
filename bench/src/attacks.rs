//! `difato bench attacks`: measures honest clients under attack. Takes the faulty guest program
//! and a duration, prints a table, and returns one [`Attack`] per attack.
//!
//! Each attacker gets its own cluster. It is either the first sequencer's guest (see
//! [`faulty`](super::faulty)) or an extra client ([`hostile`](super::hostile)). A cluster without
//! an attacker runs throughout. The two are measured in alternating time slices, so machine noise
//! affects both equally, and the run ends on time even if few requests are answered. An attack
//! starts with the first slice, so the result includes the time needed to remove the attacker.

use std::time::{Duration, Instant};

use anyhow::Result;
use client::{Client, ClientError};
use cluster_tools::load::payload::Shape;
use cluster_tools::load::rows::Row;
use cluster_tools::load::tally::{CLUSTER, Tally};
use cluster_tools::supervisor::Program;
use cluster_tools::table::columns;
use cluster_tools::temp_cluster::{Spec, TempCluster};
use cluster_tools::{output, session};
use serde::Serialize;
use shared_registers::cluster::Timing;
use shared_registers::ids::ServerId;
use tokio::time::sleep;

use crate::failover::{AnswerTimes, under_load};
use crate::hostile::{Hostile, Misbehavior};
use crate::rounds::alternating;

/// The number of honest clients.
const CLIENTS: u32 = 4;
/// Outstanding requests per honest client.
const OUTSTANDING: usize = 16;
/// Most slices per attack, with as many without it. A slice lasts at least a second, because only
/// requests answered within a slice count.
const ROUNDS: u64 = 4;

/// The attacker and its behaviour.
enum Attacker {
    /// The guest of server 0, with this fault.
    Guest(String),
    /// A client.
    Client(Misbehavior),
}

/// All attacks and what they are called.
fn attacks(timing: &Timing) -> Vec<(&'static str, Attacker)> {
    // A request may wait for two batches, the previous one and its own. Keep both delays just
    // within the timeouts of the client and the other servers.
    let slow = (timing.resend_ms + timing.change_ms) * 9 / 20;
    let guest = |fault: &str| Attacker::Guest(fault.to_owned());
    vec![
        ("sequencer proposes wrong batches", guest("wrong-batches")),
        ("sequencer is slow", guest(&format!("slow:{slow}"))),
        ("sequencer starves a client", guest("starve:0")),
        ("sequencer is silent", guest("silent")),
        ("sequencer lies to clients", guest("liar")),
        ("sequencer floods clients", guest("flood")),
        ("sequencer has clients sign", guest("nag")),
        ("client floods", Attacker::Client(Misbehavior::Flood)),
        ("client's MACs satisfy one host", Attacker::Client(Misbehavior::OneHost)),
        ("client replays and sends noise", Attacker::Client(Misbehavior::Noise)),
        ("client signs wrongly", Attacker::Client(Misbehavior::Forge)),
        ("client says that it waited", Attacker::Client(Misbehavior::Slander)),
    ]
}

/// What one attack did, as in the JSON file.
#[derive(Debug, Serialize)]
pub(crate) struct Attack {
    /// What it is called.
    attack: String,
    /// Throughput as a fraction of the throughput without an attacker.
    share: f64,
    /// The number of sequencer changes.
    terms: u64,
    /// Requests that were not answered before their deadline.
    unanswered: u64,
    /// Messages and connections that the honest clients ignored, from any server.
    ignored: u64,
    /// Honest clients under the attack.
    attacked: Row,
    /// Honest clients without an attacker.
    fault_free: Row,
}

/// Measures each attack for this long, and as long without it.
pub(crate) async fn measure(program: &Program, seconds: u64) -> Result<Vec<Attack>> {
    let rounds = seconds.clamp(1, ROUNDS);
    let slice = Duration::from_secs(seconds) / rounds as u32;
    let calm = Honest::start(&Spec::new(1, CLIENTS)).await?;
    let mut done = Vec::new();
    for (name, attacker) in attacks(&calm.cluster.operator.cluster.timing) {
        output::print(&format!("{name} ..."))?;
        done.push(measure_attack(&calm, (name, attacker), program, (rounds, slice)).await?);
    }
    calm.cluster.close()?;
    output::print(&render(&done))?;
    Ok(done)
}

async fn measure_attack(
    calm: &Honest,
    (name, attacker): (&str, Attacker),
    program: &Program,
    (rounds, slice): (u64, Duration),
) -> Result<Attack> {
    let mut spec = Spec::new(1, CLIENTS + 1);
    if let Attacker::Guest(fault) = &attacker {
        let program = Program { fault: Some(fault.clone()), ..program.clone() };
        spec.programs.insert(ServerId(0), program);
    }
    let honest = Honest::start(&spec).await?;
    let liar = match attacker {
        Attacker::Guest(_) => None,
        Attacker::Client(misbehavior) => Some(Hostile::start(
            honest.cluster.dir(),
            &honest.cluster.operator.cluster,
            CLIENTS,
            misbehavior,
        )?),
    };
    let mut unanswered = 0;
    let mut tallies = [(); 2].map(|()| Tally::new(Shape::EMPTY, CLIENTS as usize, OUTSTANDING));
    for turn in alternating(0..rounds, tallies.len()) {
        let attacked = turn == 1;
        liar.iter().for_each(|liar| liar.set_active(attacked));
        let who = if attacked { &honest } else { calm };
        unanswered += who.send(slice, &mut tallies[turn]).await?;
    }
    drop(liar);
    let [fault_free, attacked] = tallies.map(|tally| tally.row(CLUSTER));
    let share = attacked.requests_per_s / fault_free.requests_per_s.max(0.1);
    let attack = Attack {
        attack: name.to_owned(),
        share: (share * 1000.0).round() / 1000.0,
        terms: honest.cluster.ask_all().await?.newest_term()?.0,
        unanswered,
        ignored: honest.ignored().await?,
        attacked: Row { scenario: name.to_owned(), ..attacked },
        fault_free,
    };
    honest.cluster.close()?;
    Ok(attack)
}

/// A cluster and its honest clients.
struct Honest {
    cluster: TempCluster,
    clients: Vec<Client>,
}

impl Honest {
    async fn start(spec: &Spec) -> Result<Honest> {
        let cluster = TempCluster::start(spec).await?;
        let clients = (0..CLIENTS).map(|client| session::connect(cluster.dir(), client));
        Ok(Honest { clients: clients.collect::<Result<_>>()?, cluster })
    }

    /// Sends requests for one slice. Returns how many missed their deadline.
    async fn send(&self, slice: Duration, tally: &mut Tally) -> Result<u64> {
        let (pulse, start) = (AnswerTimes::new(), Instant::now());
        let until = start + slice;
        let mut unanswered = 0;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            let work = async {
                sleep(left).await;
                Ok(())
            };
            match under_load(&self.clients, OUTSTANDING, &pulse, work).await {
                Err(error) if missed_deadline(&error) => unanswered += 1,
                other => other?,
            }
        }
        tally.add(&pulse.latencies.borrow(), start.elapsed(), None);
        Ok(unanswered)
    }

    async fn ignored(&self) -> Result<u64> {
        let mut sum = 0;
        for client in &self.clients {
            for of in client.ignored().await? {
                sum += of.useless() + of.garbage + of.bad_macs;
            }
        }
        Ok(sum)
    }
}

fn missed_deadline(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| matches!(cause.downcast_ref(), Some(ClientError::Deadline(_))))
}

fn render(attacks: &[Attack]) -> String {
    let head = ["attack", "share", "requests/s", "without", "p50 us", "without", "p99 us"];
    let more = ["without", "terms left", "unanswered", "ignored"];
    let mut lines = vec![head.iter().chain(&more).map(ToString::to_string).collect::<Vec<_>>()];
    for attack in attacks {
        let Attack { attacked, fault_free, .. } = attack;
        let mut line = vec![attack.attack.clone(), format!("{:.1} %", attack.share * 100.0)];
        let pairs = [
            (attacked.requests_per_s, fault_free.requests_per_s),
            (attacked.p50_us, fault_free.p50_us),
            (attacked.p99_us, fault_free.p99_us),
        ];
        line.extend(pairs.iter().flat_map(|(a, b)| [a, b]).map(|number| format!("{number:.0}")));
        let counts = [attack.terms, attack.unanswered, attack.ignored];
        line.extend(counts.map(|count| count.to_string()));
        lines.push(line);
    }
    format!(
        "{CLIENTS} honest clients with {OUTSTANDING} outstanding requests each; `without` is a \
         cluster with no attacker, measured alternately\n{}",
        columns(&lines)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_stands_beside_what_it_is_of() {
        let row = |per_s| {
            let tally = Tally::new(Shape::EMPTY, 4, OUTSTANDING);
            Row { requests_per_s: per_s, p50_us: 100.0, p99_us: 200.0, ..tally.row(CLUSTER) }
        };
        let attack = Attack {
            attack: "sequencer is slow".into(),
            share: 0.125,
            terms: 3,
            unanswered: 0,
            ignored: 17,
            attacked: row(1000.0),
            fault_free: row(8000.0),
        };
        let text = render(&[attack]);
        let line = text.lines().last().unwrap();
        let words: Vec<&str> = line.split_whitespace().collect();
        let numbers = ["12.5", "%", "1000", "8000", "100", "100", "200", "200", "3", "0", "17"];
        assert_eq!(words[3..], numbers, "{text}");
    }
}
