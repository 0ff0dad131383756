//! `difato rival bft2f demo --fork`: two of four servers are faulty and fork the history.
//!
//! Each faulty server runs as two processes with one key, one on each side of a partition. A side
//! thus has a quorum. Each line is printed only after the real processes have done what it says.

use serde_json::json;
use shared_registers::ids::{Micros, OrderId};

use super::{Line, Show, watcher};
use crate::config::RivalConfig;
use crate::message::request_id;
use crate::processes::cluster::{Cluster, Settings};
use crate::processes::{Launcher, RunError};
use crate::server::Note;

const LIARS: [u16; 2] = [0, 1];
/// The correct server of each side.
const CORRECT: [u16; 2] = [2, 3];
/// The client whose requests reach both sides. Clients 0 and 1 stay on one side each.
const TRAVELLER: u16 = 2;
/// The liars keep their primary, however slow the machine is.
const VIEW_TIMEOUT: Micros = Micros::from_ms(3_600_000);

pub(super) fn run<E: From<RunError>>(
    config: RivalConfig,
    launcher: &Launcher,
    show: Show<'_, E>,
) -> Result<(), E> {
    let config = RivalConfig { clients: 3, view_timeout: VIEW_TIMEOUT, ..config };
    let mut story = Story { cluster: Cluster::start(launcher, Settings::new(config))?, show };
    story.step("1. All four servers have one history.")?;
    story.request(TRAVELLER, &CORRECT)?;
    story.cluster.settle()?;

    story.step("2. The network keeps servers 2 and 3 apart. Servers 0 and 1 lie to both.")?;
    split(&mut story.cluster)?;
    story.request(0, &CORRECT[..1])?;
    story.request(1, &CORRECT[1..])?;

    story.step("3. Client 2 last saw the common history, so its next request enters both.")?;
    story.request(TRAVELLER, &CORRECT)?;

    story
        .step("4. The request after it names the digest of one side. The other side refuses it.")?;
    let id = story.request(TRAVELLER, &CORRECT[..1])?;
    story.refusal(CORRECT[1], id)?;

    story.step("5. The network heals, and the servers compare their versions.")?;
    story.heal()?;

    story.step("6. Clients 0 and 1 have noticed nothing. Now they compare their versions too.")?;
    story.compare_clients()
}

fn split(cluster: &mut Cluster) -> Result<(), RunError> {
    let first = vec![LIARS[0], LIARS[1], CORRECT[0]];
    let second = vec![cluster.start_twin(LIARS[0])?, cluster.start_twin(LIARS[1])?, CORRECT[1]];
    cluster.connect(&first);
    cluster.connect(&second);
    cluster.callers[usize::from(TRAVELLER)].deaf_to = second.clone();
    for (caller, other_side) in cluster.callers.iter_mut().zip([second, first]) {
        (caller.mute_to, caller.deaf_to) = (other_side.clone(), other_side);
    }
    cluster.query().map(drop)
}

struct Story<'a, E> {
    cluster: Cluster,
    show: Show<'a, E>,
}

impl<E: From<RunError>> Story<'_, E> {
    fn step(&mut self, text: &str) -> Result<(), E> {
        (self.show)(Line::new(text, json!({"event": "step", "text": text})))
    }

    fn detail(&mut self, line: Line) -> Result<(), E> {
        (self.show)(Line::new(format!("   {}", line.text), line.json))
    }

    /// Waits for the first note of a server from which `pick` takes something.
    fn await_note<T>(&mut self, server: u16, pick: impl Fn(&Note) -> Option<T>) -> Result<T, E> {
        let find = |cluster: &Cluster| {
            cluster
                .notes
                .iter()
                .filter(|(from, _)| *from == server)
                .find_map(|(_, note)| pick(note))
        };
        self.cluster.wait_for(&format!("server {server}"), |cluster| find(cluster).is_some())?;
        Ok(find(&self.cluster).expect("the wait has ended"))
    }

    /// Sends a request, and waits until these servers have executed it.
    fn request(&mut self, client: u16, servers: &[u16]) -> Result<OrderId, E> {
        let reply = self.cluster.call(client, "request".into())?;
        let (count, id) = (reply.count, request_id(client, reply.count));
        for &server in servers {
            let (number, digest) = self.await_note(server, |note| match note {
                Note::Committed(batch) if batch.executed.iter().any(|done| done.id == id) => {
                    Some((batch.head.number, batch.head.digest.to_string()))
                }
                _ => None,
            })?;
            self.detail(Line::new(
                format!(
                    "server {server} executes request {count} of client {client}: \
                         #{number} {digest}"
                ),
                json!({"event": "executed", "server": server, "client": client, "count": count,
                    "number": number, "digest": digest}),
            ))?;
        }
        let version = reply.version.expect("a BFT2F client accepts no reply without it").body;
        let (number, digest) = (version.number, version.digest.to_string());
        self.detail(Line::new(
            format!("client {client} accepts the result: #{number} {digest}"),
            json!({"event": "accepted", "client": client, "count": count, "number": number,
                "digest": digest}),
        ))?;
        Ok(id)
    }

    fn refusal(&mut self, server: u16, id: OrderId) -> Result<(), E> {
        self.await_note(server, |note| (*note == Note::Refused(id)).then_some(()))?;
        let OrderId { client, count, .. } = id;
        self.detail(Line::new(
            format!("server {server} refuses request {count} of client {client}"),
            json!({"event": "refused", "server": server, "client": client, "count": count}),
        ))
    }

    fn heal(&mut self) -> Result<(), E> {
        for figures in self.cluster.query()?.iter().filter(|one| CORRECT.contains(&one.id)) {
            self.detail(watcher::version_vector(figures))?;
        }
        self.cluster.connect(&[LIARS, CORRECT].concat());
        let keys = self.cluster.client_keys(0);
        for (server, liar) in CORRECT.into_iter().flat_map(|id| LIARS.map(|liar| (id, liar))) {
            let line = self.await_note(server, |note| match note {
                Note::Convicted(proof) if proof.liar() == liar && proof.is_valid(&keys) => {
                    Some(watcher::proof(&format!("server {server}"), proof))
                }
                _ => None,
            })?;
            self.detail(line)?;
        }
        Ok(())
    }

    fn compare_clients(&mut self) -> Result<(), E> {
        let theirs = self.cluster.callers[1].client.versions().clone();
        let client = &mut self.cluster.callers[0].client;
        client.compare(&theirs);
        let proofs = client.versions().proofs().to_vec();
        proofs.iter().try_for_each(|proof| self.detail(watcher::proof("client 0", proof)))
    }
}
