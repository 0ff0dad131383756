//! Passes queries to the guests and their answers to the network. Compromised guests lie here,
//! because they know what every other server has and says.
//!
//! It also checks what Q3 relies on: a correct guest that answers has executed all that it has ever
//! confirmed (Q2, Q9). A stale read would need a liar and a lagging server besides.

use std::collections::{BTreeMap, BTreeSet};

use protocol::application::Bytes;
use protocol::messages::ToClient;
use protocol::queries::{AnswerFrame, NamedAnswer, Nonce, QueryFrame, QueryResult, Voucher};
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, OrderNumber, ServerId};
use shared_registers::ticket;
use testing::keys::order_key;

use super::accusations::Accusations;
use super::{AnswerLie, Claim};
use crate::engine::Sim;
use crate::guest::{GuestInput, GuestOutput};

/// The bytes of an invented result.
const LIE: &[u8] = b"a lie";

/// What the simulation knows about queries and answers.
#[derive(Default)]
pub(crate) struct Traffic {
    /// By correct server: the highest order number that it has sent to a client.
    confirmed: BTreeMap<ServerId, OrderNumber>,
    /// The same before it lost records. It must not answer below that while its host recovers.
    forgotten: BTreeMap<ServerId, OrderNumber>,
    /// The queries that correct servers have got: the payload, and what was confirmed then.
    asked: BTreeMap<(ServerId, ClientId, u64), (Bytes, OrderNumber)>,
    /// The nonces of the queries that any server has got.
    nonces: BTreeMap<(ClientId, u64), Nonce>,
    /// By payload: the last result that a correct server has sent.
    results: BTreeMap<Bytes, QueryResult>,
    /// The queries to which the liars have repeated an answer.
    echoed: BTreeSet<(ClientId, u64)>,
    /// The last state that a correct server has named. Liars name it too, to accuse that server.
    state: Option<Digest>,
    pub(crate) accusations: Accusations,
    /// The first answer that was older than a confirmation.
    pub(crate) violation: Option<String>,
}

impl Traffic {
    /// A server counts among the `f` faults, or nothing promises that its records survive.
    pub(crate) fn excuse(&mut self, server: ServerId) {
        self.forgotten.extend(self.confirmed.remove_entry(&server));
    }

    /// Notes the order number that an output of a correct guest confirms.
    pub(crate) fn note_confirmed(&mut self, server: ServerId, output: &GuestOutput) {
        let order = match output {
            GuestOutput::ToClient(_, ToClient::Reply(reply)) => reply.order,
            GuestOutput::News(_, news) => news.upto,
            GuestOutput::Answer(_, named) => match &named.answer.result {
                Some(result) => result.order,
                None => return,
            },
            _ => return,
        };
        let confirmed = self.confirmed.entry(server).or_default();
        *confirmed = order.max(*confirmed);
    }
}

impl Sim {
    /// Whether clients write now.
    pub(crate) fn may_write(&self) -> Option<bool> {
        let (busy, quiet) = self.plan.queries.as_ref()?.rhythm;
        Some(!self.healed && self.now.0 % (busy.0 + quiet.0) < busy.0)
    }

    /// What all compromised guests do with this query.
    fn lie_for(&self, client: ClientId, number: u64) -> AnswerLie {
        let lies = &self.plan.queries.as_ref().expect("a client has sent a query").lies;
        let drawn = Digest::of(&[&client.0.to_le_bytes(), &number.to_le_bytes()]).0[0];
        lies[usize::from(drawn) % lies.len()]
    }

    /// A query reaches a guest.
    pub(crate) fn take_query(&mut self, server: ServerId, client: ClientId, query: QueryFrame) {
        let number = query.number();
        let (nonce, payload) = query.split_nonce();
        let payload = query.payload.slice_ref(payload);
        self.traffic.nonces.extend(nonce.map(|nonce| ((client, number), nonce)));
        if !self.is_byzantine(server) {
            let recovers = self.servers[server.index()].recovers();
            let forgotten = self.traffic.forgotten.get(&server).filter(|_| recovers);
            let confirmed = self.traffic.confirmed.get(&server).max(forgotten);
            let confirmed = confirmed.copied().unwrap_or_default();
            let asked = self.traffic.asked.entry((server, client, number));
            asked.or_insert((payload, confirmed));
            return self.step_guest(server, GuestInput::Query(client, query.asking_for_state()));
        }
        let old = self.traffic.results.get(&payload).cloned();
        let (kind, result) = match (self.lie_for(client, number), old) {
            (AnswerLie::None, _) | (AnswerLie::Replay(_), None) => {
                return self
                    .step_guest(server, GuestInput::Query(client, query.asking_for_state()));
            }
            (AnswerLie::Echo(_) | AnswerLie::OtherBytes, _) => return,
            (AnswerLie::Silence, _) => return self.count("answer: withheld"),
            (AnswerLie::Decline, _) => ("answer: declined without need", None),
            (AnswerLie::Replay(claim), Some(old)) => ("answer: old", Some(self.claim(claim, old))),
            (AnswerLie::Invent(claim), _) => {
                let invented = QueryResult::new(OrderNumber(number), LIE.to_vec(), true);
                ("answer: invented", Some(self.claim(claim, invented)))
            }
        };
        self.count(kind);
        self.send_lie(server, client, AnswerFrame { number, result });
    }

    fn send_lie(&mut self, server: ServerId, client: ClientId, answer: AnswerFrame) {
        let voucher = self.voucher_of(server, client, answer.number).map(Box::new);
        self.send_answer(
            server,
            client,
            NamedAnswer { answer, state: self.traffic.state, voucher },
        );
    }

    /// The voucher that a liar would get from its host now (Q12).
    fn voucher_of(&self, liar: ServerId, client: ClientId, number: u64) -> Option<Voucher> {
        let nonce = self.traffic.nonces.get(&(client, number))?;
        let host = self.servers[liar.index()].host.as_ref()?;
        let lengths = host.registers().exposed_all();
        let mac = ticket::voucher(&order_key(client, liar), &self.plan.cluster(), nonce, &lengths);
        let vouches = !host.registers().recovering() && !host.is_unconfirmed();
        vouches.then(|| Voucher { lengths, mac: *mac.bytes() })
    }

    /// An answer leaves the core of a guest.
    pub(crate) fn give_answer(&mut self, server: ServerId, client: ClientId, named: NamedAnswer) {
        let asked = self.traffic.asked.get(&(server, client, named.number())).cloned();
        if let (Some((payload, confirmed)), Some(result)) = (asked, &named.answer.result) {
            if result.order < confirmed {
                self.traffic.violation.get_or_insert(format!(
                    "answers: server {server} answered query {} of client {client} at order number \
                     {}, but had confirmed {confirmed} (Q2)",
                    named.number(),
                    result.order
                ));
            }
            if named.voucher.is_some() {
                self.count("answers with a voucher");
            }
            self.traffic.state = named.state;
            self.traffic.results.insert(payload, result.clone());
            self.echo(server, client, named.number(), result.clone());
        }
        self.send_answer(server, client, named);
    }

    /// Lets all compromised guests repeat a correct server's result, if that server lags most.
    fn echo(&mut self, from: ServerId, client: ClientId, number: u64, result: QueryResult) {
        let (liars, correct): (Vec<_>, Vec<_>) =
            ServerId::all(self.plan.n).partition(|server| self.is_byzantine(*server));
        let batch = |server: &ServerId| self.servers[server.index()].committed;
        if correct.iter().map(batch).min() < Some(batch(&from)) {
            return;
        }
        let (kind, result) = match self.lie_for(client, number) {
            AnswerLie::Echo(claim) => ("answer: as the slowest server", self.claim(claim, result)),
            AnswerLie::OtherBytes => {
                let bytes = Some(vec![b'?'; result.len as usize].into());
                ("answer: other bytes", QueryResult { bytes, ..result })
            }
            _ => return,
        };
        if self.traffic.echoed.insert((client, number)) {
            for liar in liars {
                self.count(kind);
                self.send_lie(liar, client, AnswerFrame { number, result: Some(result.clone()) });
            }
        }
    }

    fn claim(&self, claim: Claim, result: QueryResult) -> QueryResult {
        let order = match claim {
            Claim::Lowest => OrderNumber(0),
            Claim::Same => result.order,
            Claim::Newest => self.servers.iter().map(|it| it.delivered).max().unwrap_or_default(),
            Claim::Highest => OrderNumber(u64::MAX),
        };
        QueryResult { order, ..result }
    }
}
