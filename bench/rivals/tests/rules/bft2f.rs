//! Four BFT2F servers and two clients, on a network that loses chosen messages.

use std::collections::VecDeque;

use rivals::bft2f::messages::Bft2fMessage::{CatchUp, Commit, Heartbeat, Prepare};
use rivals::bft2f::versions::{Version, VersionVector};
use rivals::client::{RivalClient, SubmitError};
use rivals::config::Protocol;
use rivals::crypto::{Hash, Keys};
use rivals::limits::KEPT_VERSIONS;
use rivals::message::{Message, Request, request_id};
use rivals::server::{Head, Note, Recipient};

use crate::{Machine, config};

fn keys(id: u16) -> Keys {
    Keys::simulated(config(Protocol::Bft2f), id)
}

struct Cluster {
    machines: [Machine; 4],
    clients: [RivalClient; 2],
    epoch: u64,
    accepted: usize,
}

impl Cluster {
    fn new() -> Cluster {
        let machines = [0, 1, 2, 3].map(|id| Machine::new(config(Protocol::Bft2f), id));
        let clients = [0, 1].map(|id| RivalClient::new(keys(id)));
        Cluster { machines, clients, epoch: 0, accepted: 0 }
    }

    fn submit(&mut self, client: usize) {
        self.clients[client].submit("a".into()).unwrap();
    }

    /// Runs some epochs. `passes` decides about each message of a server.
    fn run(&mut self, epochs: u64, passes: impl Fn(u16, Recipient, &Message) -> bool) {
        for _ in 0..epochs {
            let now = config(Protocol::Bft2f).end_of(self.epoch);
            self.epoch += 1;
            let requests = self.clients.iter_mut().filter_map(|client| client.poll(now));
            let requests: Vec<Message> = requests.map(Message::Request).collect();
            let mut queue: VecDeque<_> = (0..4u16).map(|id| (id, requests.clone())).collect();
            while let Some((id, inbox)) = queue.pop_front() {
                let effects = self.machines[usize::from(id)].step(self.epoch, inbox);
                for (to, message) in effects.messages {
                    let reached = to.each(id, 4).into_iter().filter(|to| passes(id, *to, &message));
                    queue.extend(reached.filter_map(|to| self.route(to, message.clone())));
                }
            }
        }
    }

    /// Hands a reply to its client, or returns a server and its inbox.
    fn route(&mut self, to: Recipient, message: Message) -> Option<(u16, Vec<Message>)> {
        match (to, message) {
            (Recipient::Server(id), message) => Some((id, vec![message])),
            (Recipient::Client(id), Message::Reply(reply)) => {
                self.accepted +=
                    usize::from(self.clients[usize::from(id)].receive(reply).is_some());
                None
            }
            other => panic!("misdirected: {other:?}"),
        }
    }

    fn head(&self, server: usize) -> Head {
        self.machines[server].server.progress().head
    }
}

fn without(server: u16) -> impl Fn(u16, Recipient, &Message) -> bool {
    move |from, to, _| from != server && to != Recipient::Server(server)
}

#[test]
fn a_client_waits_for_2f_plus_1_replies() {
    let mut cluster = Cluster::new();
    cluster.submit(0);
    cluster.run(8, |from, to, _| from < 2 || to != Recipient::Client(0));
    assert_eq!(cluster.clients[0].submit("b".into()), Err(SubmitError::Busy));
    cluster.run(8, without(3));
    assert_eq!((cluster.accepted, cluster.head(0).order.0), (1, 1));
}

#[test]
fn no_commit_is_sent_before_the_number_below_it() {
    let mut cluster = Cluster::new();
    for client in 0..2 {
        cluster.submit(client);
        cluster.run(1, |_, _, message| match message {
            Message::Bft2f(Commit(version)) => panic!("too early: {version:?}"),
            Message::Bft2f(Prepare(prepare)) => prepare.body.number == 2,
            _ => true,
        });
    }
    cluster.run(2, |_, _, _| true);
    assert_eq!((cluster.accepted, cluster.head(3).number), (2, 2));
}

#[test]
fn a_batch_that_only_the_old_primary_committed_survives_restarts_and_a_view_change() {
    let mut cluster = Cluster::new();
    cluster.submit(0);
    cluster.run(1, |_, to, message| {
        to == Recipient::Server(0) || !matches!(message, Message::Bft2f(Commit(_) | CatchUp(_)))
    });
    assert_eq!((cluster.head(0).number, cluster.head(1).number), (1, 0));
    cluster.machines.iter_mut().for_each(Machine::restart);
    cluster.run(20, |from, to, message| match message {
        Message::Bft2f(Prepare(prepare)) if prepare.body.view == 0 => false,
        _ => without(0)(from, to, message),
    });
    assert_eq!(cluster.machines[1].server.progress().round, 1);
    assert_eq!((cluster.accepted, cluster.head(1)), (1, cluster.head(0)));
}

#[test]
fn a_new_primary_catches_up_across_checkpoints_which_bound_the_disk() {
    let mut cluster = Cluster::new();
    for _ in 0..42 {
        cluster.submit(0);
        cluster.run(1, without(1));
        assert!(cluster.machines[2].disk.len() < 20);
    }
    cluster.submit(1);
    cluster.run(8, |from, to, message| {
        without(0)(from, to, message) && !matches!(message, Message::Bft2f(CatchUp(_)))
    });
    assert_eq!((cluster.accepted, cluster.head(1).number), (42, 0));
    cluster.run(2, without(0));
    assert_eq!(cluster.machines[2].server.progress().round, 1);
    assert_eq!((cluster.accepted, cluster.head(1)), (43, cluster.head(2)));
}

#[test]
fn a_request_with_another_digest_is_refused() {
    let mut cluster = Cluster::new();
    cluster.submit(0);
    cluster.run(1, |_, _, _| true);
    let accepted = Some(Version { view: 0, number: 1, digest: Hash([7; 32]) });
    let request = keys(0).sign(Request { count: 2, payload: "b".into(), accepted });
    let effects = cluster.machines[0].step(1, vec![Message::Request(request)]);
    assert_eq!(effects.notes, [Note::Refused(request_id(0, 2))]);
    assert!(effects.messages.is_empty());
}

#[test]
fn newer_versions_do_not_hide_those_of_the_own_history_from_a_comparison() {
    let mut cluster = Cluster::new();
    cluster.submit(0);
    cluster.run(1, without(3));
    let own = keys(0).sign(Version { view: 0, number: 1, digest: cluster.head(2).digest });
    let newer = keys(0).sign(Version { view: 0, number: 2, digest: Hash([7; 32]) });
    let sent = cluster.machines[2].step(2, vec![Commit(newer.clone()).into()]).messages;
    let [(_, Message::Bft2f(Heartbeat(heartbeat)))] = &sent[..] else { panic!("{sent:?}") };
    assert!(heartbeat.body.versions.contains(&own) && heartbeat.body.versions.contains(&newer));
}

#[test]
fn only_two_signed_digests_for_one_view_and_number_are_a_proof() {
    let version =
        |id, view, number, byte| keys(id).sign(Version { view, number, digest: Hash([byte; 32]) });
    let mut vector = VersionVector::default();
    for honest in
        [version(1, 0, 5, 1), version(1, 1, 5, 2), version(1, 1, 6, 3), version(2, 0, 5, 4)]
    {
        assert!(vector.add(&honest, &keys(0)));
    }
    let mut forged = version(2, 0, 5, 9);
    forged.signer = 1;
    assert!(!vector.add(&forged, &keys(0)) && vector.proofs().is_empty());
    assert_eq!(vector.newest(), [version(1, 1, 6, 3), version(2, 0, 5, 4)]);
    vector.add(&version(1, 0, 5, 9), &keys(0));
    assert!(matches!(vector.proofs(), [proof] if proof.liar() == 1 && proof.is_valid(&keys(3))));
}

#[test]
fn a_flood_of_invented_numbers_or_views_does_not_save_a_liar_from_the_proof() {
    let lie = |view, number| keys(0).sign(Version { view, number, digest: Hash([7; 32]) });
    let tell = |cluster: &mut Cluster, view, number| {
        let mut vector = VersionVector::default();
        assert!(vector.add(&lie(view, number), &keys(1)));
        cluster.clients[0].compare(&vector);
        cluster.machines[2].step(1, vec![Commit(lie(view, number)).into()]).notes
    };
    for same_number in [false, true] {
        let mut cluster = Cluster::new();
        for high in u64::MAX - KEPT_VERSIONS as u64..=u64::MAX {
            tell(&mut cluster, high, if same_number { 1 } else { high });
        }
        cluster.submit(0);
        cluster.run(1, without(3));
        let notes = tell(&mut cluster, 0, 1);
        assert!(matches!(&notes[..], [Note::Convicted(proof)] if proof.liar() == 0), "{notes:?}");
        assert!(matches!(cluster.clients[0].versions().proofs(), [proof] if proof.liar() == 0));
    }
}
