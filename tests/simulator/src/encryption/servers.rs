//! The service, and a twin that is often restored from its snapshot. Payloads go in, and the
//! replies on which both agree come out.

use coordination::level::LEVEL;
use coordination::{QueryReply, Reply, Request, Service, Settings, Sizes, Who};
use protocol::application::{
    Application, ClientId, Delivered, Micros, OrderId, OrderNumber, Query,
};
use testing::invariants::CheckSchedule;

use super::dice::{Dice, ENTRY_BYTES};
use super::{Checked, MARKER, require, same};

/// Quotas and pages count what encryption adds, so none is reached. Few keys make a mass deletion.
const SIZES: Sizes = Sizes {
    segment_bytes: 16 << 10,
    history_changes: 24,
    page_bytes: 8 << 20,
    reply_bytes: 8 << 20,
};
const CAPACITY: u64 = 64 << 20;

pub(super) struct Servers {
    steady: Service,
    twin: Service,
    pub(super) order: u64,
    dice: Dice,
    checks: CheckSchedule,
    /// Whether no client has sent a value without a key.
    pub(super) is_blind: bool,
}

pub(super) fn has_marker(bytes: &[u8]) -> bool {
    bytes.windows(MARKER.len()).any(|window| window == MARKER)
}

impl Servers {
    pub(super) fn new(dice: &mut Dice) -> Checked<Servers> {
        let [steady, twin] = [SIZES; 2].map(|sizes| {
            let mut service = Service::with_sizes(sizes);
            service.raise_level(LEVEL, CAPACITY).expect("this level is known");
            service
        });
        let (dice, checks) = (dice.fork(), CheckSchedule::default());
        let mut servers = Servers { steady, twin, order: 0, dice, checks, is_blind: true };
        let settings = Settings { creators: Who::NOBODY, max_entry_bytes: ENTRY_BYTES as u64 };
        servers.ask(0, &Request::Settings(Some(settings)).encode())?;
        Ok(servers)
    }

    pub(super) fn footprint(&self) -> u64 {
        self.steady.level_info().footprint
    }

    pub(super) fn advance(&mut self, micros: u64) {
        self.steady.advance(micros);
        self.twin.advance(micros);
    }

    /// Restores the twin, and returns whether its snapshot shows a value.
    pub(super) fn restore(&mut self) -> Checked<bool> {
        let chunks = self.twin.snapshot();
        require(chunks == self.steady.snapshot(), || "the twin's snapshot differs".into())?;
        self.twin = Service::with_sizes(SIZES);
        self.twin.restore(&chunks).map_err(|_| "a snapshot does not open")?;
        let shows = chunks.iter().any(|chunk| has_marker(chunk));
        require(!(shows && self.is_blind), || "a snapshot shows a value".into()).map(|()| shows)
    }

    pub(super) fn execute(&mut self, client: u32, payload: &[u8]) -> Checked<Vec<u8>> {
        if self.dice.one_in(25) {
            self.restore()?;
        }
        self.order += 1;
        let id = OrderId { client: ClientId(client), ..OrderId::default() };
        let message = Delivered { order: OrderNumber(self.order), id, time: Micros(0), payload };
        let [own, twins] = [&mut self.steady, &mut self.twin].map(|service| {
            (service.execute(&message), service.news_preview(id.client), service.level_info())
        });
        if self.checks.is_due() {
            self.steady.check_invariants();
        }
        same("the twin's reply", &twins, &own).map(|()| own.0)
    }

    /// Also checks that a query, unless it is declined, gives what ordering does.
    pub(super) fn ask(&mut self, client: u32, payload: &[u8]) -> Checked<Reply> {
        let queried = self.steady.query(&Query::new(ClientId(client), payload, Micros(0)));
        let reply = Reply::decode(&self.execute(client, payload)?).map_err(|it| it.to_string())?;
        if let Some(bytes) = queried {
            let queried = QueryReply::decode(&bytes).ok_or("a query's result does not decode")?;
            same("a query", &queried.reply.answer, &reply.answer)?;
        }
        Ok(reply)
    }
}
