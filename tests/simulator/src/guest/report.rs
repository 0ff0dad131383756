//! Observes a correct guest's core, and reports its progress and queue lengths to the history.

use protocol::guest::{Guest, Note};
use protocol::limits::{FRAMES_QUEUED, MAX_CREDIT_BYTES, MAX_CREDIT_MESSAGES};
use protocol::messages::{Body, ToClient};
use protocol::replica::{Lookup, Replica};
use shared_registers::crypto::Digest;
use shared_registers::ids::{OrderNumber, ServerId};
use shared_registers::record::Checkpoint;

use super::{GuestConfig, GuestOutput};
use crate::history::{Event, HighWaterMarks};

/// The progress already reported to the history.
#[derive(Default)]
struct Reported {
    delivered: OrderNumber,
    committed: (u64, Digest),
    stable: Option<Checkpoint>,
    /// The cut of the latest stable checkpoint that is fully delivered.
    settled: Option<Vec<u64>>,
}

/// Reports the effects of each record to the history.
pub(super) struct Reporter {
    config: GuestConfig,
    /// The longest that each queue has been.
    longest: HighWaterMarks,
    noted: Reported,
}

impl Reporter {
    pub(super) fn new(config: &GuestConfig) -> Reporter {
        let (longest, noted) = Default::default();
        Reporter { config: config.clone(), longest, noted }
    }

    /// Reports what the replica has delivered, committed and found stable since the last call.
    pub(super) fn report_progress(&mut self, replica: &Replica, out: &mut Vec<GuestOutput>) {
        if !self.config.strategies.is_empty() {
            return;
        }
        let (server, noted) = (self.config.me, &mut self.noted);
        while noted.delivered < replica.last_delivered() {
            noted.delivered = noted.delivered.next();
            let Lookup::Found(ToClient::Delivery(delivery)) =
                replica.delivery(noted.delivered, true)
            else {
                // Leave the gap for the checkers to find.
                continue;
            };
            let Body::Here(payload) = delivery.payload else { panic!("its bytes were asked for") };
            let (order, id, digest, time) =
                (delivery.order, delivery.id, delivery.digest, delivery.time);
            let note =
                Event::Delivered { server, order, id, digest, time, payload: payload.into() };
            out.push(GuestOutput::Note(note));
        }
        let (batch, (_, chain)) = (replica.reader().committed(), replica.reader().taken());
        if noted.committed != (batch.0, chain) {
            noted.committed = (batch.0, chain);
            out.push(GuestOutput::Note(Event::Committed { server, batch, chain }));
        }
        if let Some(stable) = replica.stable().filter(|s| noted.stable.as_ref() != Some(*s)) {
            noted.stable = Some(stable.clone());
            let checkpoint = stable.clone();
            out.push(GuestOutput::Note(Event::Stable { server, checkpoint }));
        }
        if let Some(stable) = replica.stable()
            && replica.reader().taken().0 >= stable.batch
            && noted.settled.as_ref() != Some(&stable.cut)
        {
            noted.settled = Some(stable.cut.clone());
        }
    }

    /// Reports the loss or restoration of the replica to the history.
    pub(super) fn note(&mut self, core: &Guest<'_>, note: Note, out: &mut Vec<GuestOutput>) {
        let server = self.config.me;
        match note {
            Note::FellBehind { .. } => {
                out.push(GuestOutput::Note(Event::FellBehind { server }));
            }
            Note::Active { .. } => out.push(GuestOutput::Note(Event::GuestActive { server })),
            Note::Restored { checkpoint, delivered: order } => {
                let replica = core.replica().expect("it was restored just now");
                let (batch, chain) = (replica.reader().committed(), replica.reader().taken().1);
                self.noted = Reported {
                    delivered: order,
                    committed: (batch.0, chain),
                    stable: Some((*checkpoint).clone()),
                    settled: Some(checkpoint.cut.clone()),
                };
                let checkpoint = *checkpoint;
                out.push(GuestOutput::Note(Event::Restored { server, checkpoint, order, chain }));
            }
            _ => {}
        }
    }

    /// What a reader keeps is bounded by the records since the stable cut (section 6).
    fn reader_queues(&self, replica: &Replica) -> [(&'static str, usize, usize); 5] {
        let reader = replica.reader();
        let [votes, changes, terms, batches] = reader.held();
        let settled = |writer: ServerId| {
            self.noted.settled.as_ref().map_or(0, |settled| settled[writer.index()])
        };
        let since = |writer| reader.read_count(writer).0.saturating_sub(settled(writer)) as usize;
        let since: usize = ServerId::all(self.config.n).map(since).sum();
        let rings = self.config.n * self.config.geometry.max_records();
        [
            ("records since the stable cut", since, rings),
            // Of what lies before the cut: the last vote, and two CHANGEs.
            ("votes kept of one writer", votes, since + 1),
            ("CHANGEs kept of one writer", changes, since + 2),
            // The checkpoint's term and the next term, which may be dead.
            ("terms kept", terms, since + 2),
            ("batches kept", batches, since + self.config.core.replica.window as usize + 1),
        ]
    }

    /// Reports every queue that has reached a new maximum length.
    pub(super) fn measure(&mut self, core: &Guest<'_>, out: &mut Vec<GuestOutput>) {
        let frames = ("frames that wait for the write file", core.frames_waiting(), FRAMES_QUEUED);
        let replicas = core.replica().map(Replica::queues).into_iter().flatten();
        let replicas = replicas.map(|queue| (queue.name, queue.length, queue.bound));
        let reader = core.replica().map(|replica| self.reader_queues(replica));
        let messages = core.credits().map(|(messages, _)| messages as usize).max().unwrap_or(0);
        let bytes = core.credits().map(|(_, bytes)| bytes.max(0) as usize).max().unwrap_or(0);
        let clients = self.config.clients;
        let subscribers = [
            ("subscribers of a guest", core.credits().count(), clients),
            ("messages of a subscriber's credit", messages, MAX_CREDIT_MESSAGES as usize),
            ("bytes of a subscriber's credit", bytes, MAX_CREDIT_BYTES as usize),
        ];
        // The manifest bounds it, which f + 1 claims vouch for.
        let fetched = core.transfer().map(|(progress, _)| {
            let (got, all) = progress.bytes;
            ("bytes of a snapshot that is fetched", got as usize, all as usize)
        });
        let all = replicas.chain(reader.into_iter().flatten()).chain(subscribers);
        for queue in all.chain([frames]).chain(fetched) {
            let news = self.longest.update(u32::from(self.config.me.0), queue);
            out.extend(news.map(GuestOutput::Note));
        }
    }
}

/// One of the counters in a replica's status.
pub(super) fn counter(replica: &Replica, name: &str) -> u64 {
    let counters = replica.status().counters;
    counters.iter().find(|(n, _)| n == name).map_or(0, |(_, value)| *value)
}
