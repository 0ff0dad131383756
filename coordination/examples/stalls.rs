//! Measures how long a compaction, a delete and an expiry hold up the state machine.
//!
//!     cargo run --release -p coordination --example stalls -- KEYS VALUE_BYTES

use std::time::{Duration, Instant};

use coordination::limits::MAX_OPERATIONS;
use coordination::{
    Batch, Delete, ETCD_SPACE, Error, LeaseId, Put, Range, Reply, Request, Revision, Service,
    SpaceRequest, Ticket, key,
};
use protocol::application::{Application, Delivered, Micros, OrderId, OrderNumber};

/// A put with this lease makes its batch fail.
const NO_LEASE: LeaseId = -2;

struct Server {
    service: Service,
    order: u64,
    revision: Revision,
}

impl Server {
    /// Executes one request as a batch of its own, after `micros` on the lease clock.
    fn step(&mut self, micros: u64, request: SpaceRequest) -> Duration {
        self.order += 1;
        let payload = &Request::Space(ETCD_SPACE.into(), request).encode();
        let (order, id, time) = (OrderNumber(self.order), OrderId::default(), Micros(0));
        let began = Instant::now();
        self.service.advance(micros);
        let reply = self.service.execute(&Delivered { order, id, time, payload });
        let took = began.elapsed();
        let reply = Reply::decode(&reply).expect("the service's replies can be decoded");
        let is_expected = matches!(reply.answer, Ok(_) | Err(Error::Expired(NO_LEASE)));
        assert!(is_expected, "{:?}; use less data", reply.answer);
        self.revision = reply.revision;
        took
    }

    /// Writes keys like those of Kubernetes, in a scattered order.
    fn fill(&mut self, keys: usize, value_bytes: usize, lease: impl Fn(usize) -> Option<LeaseId>) {
        for numbers in
            Vec::from_iter(0..keys).chunks(MAX_OPERATIONS.min(1 + (1 << 20) / value_bytes))
        {
            let put = |&number: &usize| {
                let name = format!(
                    "/registry/pods/default/web-{:016x}",
                    (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
                );
                let put = Put::new(key![name.as_bytes()], vec![7; value_bytes]);
                lease(number).into_iter().fold(put, Put::leased)
            };
            self.step(
                0,
                SpaceRequest::Batch(numbers.iter().map(put).fold(Batch::default(), Batch::then)),
            );
        }
    }

    /// Prints the longest step among a request and the `keys / 100` batches that follow it.
    fn report(&mut self, what: &str, keys: usize, micros: u64, request: SpaceRequest) {
        let first = self.step(micros, request);
        let longest =
            (0..keys / 100).map(|_| self.step(0, SpaceRequest::Show)).fold(first, Ord::max);
        println!("{what:<36}{:>8.1} ms", longest.as_secs_f64() * 1000.0);
    }

    fn lease(&mut self, number: LeaseId, ttl_ms: u64) {
        self.step(0, SpaceRequest::Lease { number: Some(number), ttl_ms });
    }
}

fn main() {
    let numbers = Vec::from_iter(std::env::args().skip(1).map(|text| text.parse::<usize>()));
    let [Ok(keys), Ok(value_bytes @ 1..)] = numbers[..] else {
        eprintln!("give the number of keys and the bytes of a value, such as 150000 1024");
        std::process::exit(2);
    };
    let mut s = Server { service: Service::with_large_limits(), order: 0, revision: 0 };
    s.lease(-1, 1 << 40);
    let ticket = Ticket { run: 1, number: 1 };
    s.step(0, SpaceRequest::Watch { ticket, lease: -1, range: Range::ALL, after: None, old: true });

    (0..2).for_each(|_| s.fill(keys, value_bytes, |_| None));
    s.report("compaction of two changes per key", keys, 0, SpaceRequest::Forget(s.revision));
    // The etcd front end names its ranges like this.
    let pods = Range::Pattern(vec![(b"/registry/pods/"..b"/registry/pods0").into()]);
    let delete = Batch::default().then(Delete::new(pods));
    let failing = delete.clone().then(Put::new(key!["other"], "").leased(NO_LEASE));
    s.report("a delete of all keys that is undone", keys, 0, SpaceRequest::Batch(failing));
    let delete = SpaceRequest::Batch(delete);
    s.report("one delete of all keys", keys, 0, delete.clone());
    s.fill(keys, value_bytes, |_| Some(-1));
    s.report("the same, if they have a lease", keys, 0, delete);

    let leases = keys.div_ceil(1000);
    (1..=leases).for_each(|number| s.lease(number as LeaseId, 1));
    s.fill(keys, value_bytes, |number| Some(1 + (number % leases) as LeaseId));
    s.report("expiry of leases with 1,000 keys", keys, 1000, SpaceRequest::Show);
    s.lease(1, 1);
    s.fill(keys, value_bytes, |_| Some(1));
    s.report("expiry of one lease with all keys", keys, 1000, SpaceRequest::Show);
}
