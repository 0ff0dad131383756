//! A lying client. It has valid keys. A generator goes in, and arbitrary requests come out.

use protocol::lanes::{Control, FIRST_LANE, TOKEN_BYTES, is_lane};
use protocol::messages::{OrderMessage, ToServer};
use rand::{Rng, RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::{ClusterId, MacKey, Secret};
use shared_registers::ids::{ClientId, Micros, OrderId, ServerId};

use crate::client::Output;
use crate::cluster;
use crate::plan::{Plan, Trick};

/// A client that lies with the keys that it has.
pub(crate) struct Liar {
    id: ClientId,
    cluster: ClusterId,
    trick: Option<Trick>,
    /// The generator used only for tricks.
    rng: ChaCha8Rng,
    /// The generator for false wait reports (P7), if clients report waits in this plan.
    sent: Option<ChaCha8Rng>,
    keys: Vec<MacKey>,
    session: u64,
    count: u64,
    max_payload_bytes: usize,
}

impl Liar {
    /// Creates a lying client.
    pub(crate) fn new(id: ClientId, plan: &Plan) -> Liar {
        let (keys, trick) = (cluster::order_keys(id, plan.n), plan.clients[id.index()].trick);
        let mut rng = ChaCha8Rng::seed_from_u64(plan.duration.0 + u64::from(id.0));
        let max_payload_bytes = plan.rings.max_payload_bytes;
        let says = plan.timing.note_every != Micros(u64::MAX);
        let sent = says.then(|| ChaCha8Rng::seed_from_u64(!plan.duration.0 - u64::from(id.0)));
        let session = if plan.defaults && rng.random_bool(0.7) { FIRST_LANE + 1 } else { 1 };
        Liar {
            id,
            cluster: plan.cluster(),
            trick,
            rng,
            sent,
            keys,
            session,
            count: 0,
            max_payload_bytes,
        }
    }

    /// A request with MACs by these keys. In lanes, some payloads become `OPEN`, `KEEP` or `CLOSE`,
    /// with few tokens and any window.
    fn order(&self, id: OrderId, mut payload: Vec<u8>, keys: &[MacKey]) -> OrderMessage {
        let drawn = payload.last().copied().unwrap_or(0);
        if is_lane(self.session) && (id.count == 1 || drawn < 64) {
            let window = [0, 1, 64, u32::MAX][usize::from(drawn % 4)];
            payload = Control { token: [(id.session % 3) as u8; TOKEN_BYTES], window }.encode();
        }
        OrderMessage::new(&self.cluster, id, payload, keys)
    }

    /// Reports arbitrary waiting times for recent requests, whether delivered or not.
    fn report_false_waits(&mut self, out: &mut Vec<Output>) {
        let Some(rng) = &mut self.sent else { return };
        for server in ServerId::all(self.keys.len()) {
            let count = self.count.saturating_sub(rng.random_range(0..4));
            let ago = rng.next_u64() >> rng.random_range(0..64);
            let sent = ToServer::Sent { session: self.session, count, ago };
            out.push(Output::Send(server, sent));
        }
    }

    /// Sends one lie, or a few related ones. Returns the name of the fault.
    pub(crate) fn lie(&mut self, rng: &mut ChaCha8Rng, out: &mut Vec<Output>) -> &'static str {
        self.report_false_waits(out);
        match self.trick {
            Some(Trick::OneHost) => return self.send_with_one_valid_mac(out),
            Some(Trick::Forges) if self.rng.random_bool(0.7) => return self.forge(out),
            _ => {}
        }
        let n = self.keys.len();
        let kind = rng.random_range(0..5);
        if rng.random_bool(0.2) {
            (self.session, self.count) = (self.session + rng.random_range(1..5), 0);
        }
        self.count += 1;
        let mut id = OrderId { client: self.id, session: self.session, count: self.count };
        let payload = |rng: &mut ChaCha8Rng| {
            let mut payload = b"a lie ".to_vec();
            payload.extend_from_slice(&rng.next_u64().to_le_bytes());
            payload
        };
        if kind == 0 {
            // Right MACs for some hosts only.
            let wrong = Secret::new([0xee; 32]).mac_key();
            let keys: Vec<_> = (0..n)
                .map(|i| if rng.random_bool(0.5) { self.keys[i].clone() } else { wrong.clone() })
                .collect();
            let message = self.order(id, payload(rng), &keys);
            self.send_to_some(rng, out, |_| message.clone());
            return "lying client: right MACs for some hosts only";
        }
        if kind == 1 {
            // One request id for different payloads.
            let orders: Vec<_> = (0..n).map(|_| self.order(id, payload(rng), &self.keys)).collect();
            self.send_to_some(rng, out, |server| orders[server].clone());
            return "lying client: one name for many payloads";
        }
        if kind == 2 {
            id.session = [0, 1, u64::MAX, u64::MAX - 1, rng.next_u64()][rng.random_range(0..5)];
            id.count = [1, 1, 2, 600, u64::MAX][rng.random_range(0..5)];
            let message = self.order(id, payload(rng), &self.keys);
            self.send_to_some(rng, out, |_| message.clone());
            return "lying client: wild session";
        }
        if kind == 3 {
            // Too large, or of a client that is not there.
            let payload = vec![b'x'; self.max_payload_bytes + 1];
            let mut message = self.order(id, payload, &self.keys);
            if rng.random_bool(0.5) {
                message.id.client = ClientId(self.id.0 + 1000);
            }
            self.send_to_some(rng, out, |_| message.clone());
            return "lying client: too large, or another's name";
        }
        let message = self.order(id, payload(rng), &self.keys);
        self.send_to_some(rng, out, |_| message.clone());
        "lying client: an order like any other"
    }

    /// Sends a request with a MAC that is valid for only one host. It opens a new session, so it is
    /// next whatever happened to the previous request. The other guests then wait for a sequencer
    /// that cannot propose it.
    fn send_with_one_valid_mac(&mut self, out: &mut Vec<Output>) -> &'static str {
        self.session += 1;
        let id = OrderId { client: self.id, session: self.session, count: 1 };
        let (wrong, right) =
            (Secret::new([0xee; 32]).mac_key(), self.rng.random_range(0..self.keys.len()));
        let key = |(i, key): (usize, &MacKey)| if i == right { key.clone() } else { wrong.clone() };
        let keys: Vec<_> = self.keys.iter().enumerate().map(key).collect();
        let message = self.order(id, b"a lie for one".to_vec(), &keys);
        for server in ServerId::all(keys.len()) {
            out.push(Output::Send(server, ToServer::Order(message.clone())));
        }
        "lying client: a right MAC for one host alone"
    }

    /// Sends a signed request. The signature is invalid in one of several ways, or valid.
    fn forge(&mut self, out: &mut Vec<Output>) -> &'static str {
        self.count += 1;
        let id = OrderId { client: self.id, session: self.session, count: self.count };
        let payload = self.rng.next_u64().to_le_bytes().to_vec();
        let order = self.order(id, payload, &self.keys);
        let signed = |client| order.clone().signed(&cluster::signing_key(client));
        let mut message = signed(self.id);
        let signature = message.signature.as_mut().expect("it was signed just now");
        match self.rng.random_range(0..5) {
            0 => self.rng.fill_bytes(&mut signature[..]),
            1 => malleate(&mut signature[..]),
            2 => message = signed(ClientId(0)),
            3 => message.payload.push(b'!'),
            _ => {}
        }
        for server in ServerId::all(self.keys.len()) {
            out.push(Output::Send(server, ToServer::Order(message.clone())));
        }
        "lying client: a signature, forged or not"
    }

    fn send_to_some(
        &self,
        rng: &mut ChaCha8Rng,
        out: &mut Vec<Output>,
        message: impl Fn(usize) -> OrderMessage,
    ) {
        let all = rng.random_bool(0.5);
        for server in ServerId::all(self.keys.len()) {
            if all || rng.random_bool(0.5) {
                let message = ToServer::Order(message(server.index()));
                out.push(Output::Send(server, message));
            }
        }
    }
}

/// Adds the group order to `S` of a valid signature. A verifier that does not check the range of
/// `S` accepts the result.
fn malleate(signature: &mut [u8]) {
    const ORDER: [u8; 32] = [
        0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde,
        0x14, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
    ];
    let mut carry = 0;
    for (byte, more) in signature[32..].iter_mut().zip(ORDER) {
        carry += u16::from(*byte) + u16::from(more);
        *byte = carry as u8;
        carry >>= 8;
    }
}
