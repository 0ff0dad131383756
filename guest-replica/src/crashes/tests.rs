//! Runs one guest after another on the same header.

use std::sync::Arc;

use protocol::application::{
    Application, Bytes, Delivered, Footprint, Malformed, OrderId, Polled, Query,
};
use protocol::snapshot::Part;
use shared_registers::limits::MAX_CLIENTS;
use shared_registers::words::VecWords;

use super::*;

const CLIENT: ClientId = ClientId(MAX_CLIENTS as u32 - 1);

/// Panics in the method with this name.
struct Dying(&'static str);

impl Dying {
    fn check(&self, method: &str) {
        if self.0 == method {
            resume_unwind(Box::new(()));
        }
    }
}

macro_rules! dying {
    ($($method:ident($($mut:ident)?; $($argument:ty),*) -> $result:ty = $value:expr;)*) => {
        #[deny(clippy::missing_trait_methods)]
        impl Application for Dying {
            $(fn $method(&$($mut)? self, $(_: $argument),*) -> $result {
                self.check(stringify!($method));
                $value
            })*
        }
    };
}

dying! {
    execute(mut; &Delivered<'_>) -> Vec<u8> = Vec::new();
    execute_in_lane(mut; ClientId, &Delivered<'_>) -> Vec<u8> = Vec::new();
    last_work(;) -> u64 = 9;
    check_invariants(;) -> () = {};
    starts_after(mut; OrderNumber) -> () = {};
    application_name(;) -> &str = "";
    query(; &Query<'_>) -> Option<Vec<u8>> = None;
    query_shared(; &Query<'_>) -> Option<Bytes> = None;
    poll(; ClientId, &[u8]) -> Polled = Polled::Declined;
    work_of(; ClientId, &[u8]) -> u64 = 0;
    snapshot(mut;) -> Vec<Bytes> = Vec::new();
    restore(mut; &[Bytes]) -> Result<(), Malformed> = Ok(());
    advance(mut; u64) -> () = {};
    waits_for_lease_clock(;) -> bool = false;
    allows_marks(;) -> bool = false;
    has_upkeep(;) -> bool = false;
    footprint(;) -> Option<Footprint> = None;
    keep_parts(mut; Vec<Arc<Part>>) -> Vec<Arc<Part>> = Vec::new();
    replaced_bytes(;) -> u64 = 0;
    take_clients_with_news(mut;) -> Vec<ClientId> = Vec::new();
    news(; ClientId) -> OrderNumber = OrderNumber(0);
    news_preview(; ClientId) -> Vec<u8> = Vec::new();
    has_news_by_lane(;) -> bool = false;
    on_lane_closed(mut; ClientId) -> () = {};
    on_cluster_restored(mut; Micros) -> () = {};
    gauges(;) -> Vec<(String, u64)> = Vec::new();
    order_is_public(;) -> bool = false;
}

fn header() -> Arc<VecWords> {
    Arc::new(VecWords::new(64))
}

/// Makes every call once, around the requests `order` and `order + 1`.
fn call_all(guest: &mut dyn Application, order: u64) {
    let id = OrderId { client: CLIENT, session: 1, count: 1 };
    let message =
        |order| Delivered { order: OrderNumber(order), id, time: Micros(0), payload: b"" };
    let (query, lane) = (Query::new(CLIENT, b"", Micros(0)), ClientId(u32::MAX));
    guest.starts_after(OrderNumber(order - 1));
    guest.restore(&[]).unwrap();
    guest.on_cluster_restored(Micros(0));
    guest.advance(0);
    guest.execute(&message(order));
    assert_eq!(guest.last_work(), 9);
    guest.on_lane_closed(lane);
    guest.execute_in_lane(lane, &message(order + 1));
    _ = (guest.query(&query), guest.query_shared(&query), guest.poll(CLIENT, b""));
    _ = (guest.work_of(CLIENT, b""), guest.news(lane), guest.news_preview(lane));
    _ = (guest.snapshot(), guest.keep_parts(Vec::new()), guest.take_clients_with_news());
    _ = (guest.gauges(), guest.footprint(), guest.replaced_bytes(), guest.has_upkeep());
    _ = (guest.waits_for_lease_clock(), guest.allows_marks(), guest.has_news_by_lane());
    _ = (guest.order_is_public(), guest.application_name());
}

/// Runs a guest that dies in a method, if it has that name. Returns what its successor blames.
fn run(header: &Arc<VecWords>, order: u64, method: &'static str) -> Option<CrashNote> {
    let mut guest = Noting::new(Box::new(Dying(method)), header.clone());
    let ended = catch_unwind(AssertUnwindSafe(|| call_all(&mut guest, order)));
    assert_eq!(ended.is_ok(), method.is_empty());
    take_note(header)
}

#[test]
fn u10_each_call_is_named() {
    let blame = |method| {
        let header = header();
        assert_eq!(run(&header, 7, method), None);
        let note = run(&header, 7, method).unwrap();
        assert!(!note.was_passed, "{method}");
        note.to_string()
    };
    assert_eq!(["execute", "last_work"].map(blame), ["request 7 of client 4095"; 2]);
    assert_eq!(blame("execute_in_lane"), "request 8 of client 4095");
    assert_eq!(blame("advance"), "`advance` before request 7");
    assert_eq!(blame("on_lane_closed"), "`on_lane_closed` before request 8");
    assert_eq!(blame("query_shared"), "`query` for client 4095");
    for method in ["query", "poll", "work_of", "news", "news_preview"] {
        assert_eq!(blame(method), format!("`{method}` for client 4095"));
    }
    let others = "restore on_cluster_restored snapshot keep_parts take_clients_with_news gauges \
                  footprint replaced_bytes waits_for_lease_clock has_upkeep allows_marks \
                  has_news_by_lane order_is_public application_name";
    others.split(' ').for_each(|method| assert_eq!(blame(method), format!("`{method}`")));
}

#[test]
fn u10_only_a_second_end_in_the_same_request_blames_it() {
    let header = header();
    for (order, method) in [(3, ""), (3, ""), (6, "execute"), (7, "execute"), (5, "")] {
        assert_eq!(run(&header, order, method), None, "{order}");
    }
    let blamed = run(&header, 7, "execute");
    assert_eq!(blamed.unwrap().request(), Some(Crash { order: OrderNumber(7), client: CLIENT }));
    clear_if_passed(&header, OrderNumber(6), Micros(0));
    assert_eq!(take_note(&header), blamed);
    clear_if_passed(&header, OrderNumber(7), Micros(0));
    assert_eq!(run(&header, 7, "execute"), None, "it was executed in between");
    assert!(run(&header, 7, "execute").unwrap().was_passed);
}

#[test]
fn u10_a_step_is_blamed_until_a_guest_is_active_and_another_call_for_a_minute() {
    let header = header();
    assert_eq!([7, 8].map(|order| run(&header, order, "advance")), [None; 2]);
    assert!(run(&header, 8, "advance").is_some());
    clear_if_passed(&header, OrderNumber(7), Micros(0));
    assert_eq!([take_note(&header), run(&header, 8, "snapshot")], [None; 2]);
    clear_if_passed(&header, OrderNumber(20), Micros(0));
    assert!(run(&header, 21, "snapshot").is_some(), "the cluster has served in between");
    clear_if_passed(&header, OrderNumber(22), CRASH_NOTE_KEPT);
    assert_eq!(take_note(&header), None);
}

#[test]
fn u10_what_an_intruder_has_invented_does_not_stay() {
    let header = header();
    header.store(ENDED_IN, (1 << 63) | (1 << 56), Relaxed);
    header.store(EXECUTED, u64::MAX, Relaxed);
    let note = take_note(&header).unwrap();
    assert!(!note.is_over(OrderNumber(1), Micros(0)));
    assert!(!note.is_over(note.order, CRASH_NOTE_KEPT));
    clear_if_passed(&header, OrderNumber(1), CRASH_NOTE_KEPT);
    assert_eq!([take_note(&header), run(&header, 2, "advance")], [None; 2]);
    assert!(!run(&header, 2, "advance").unwrap().was_passed);
}

#[test]
fn u10_a_guest_stays_only_after_a_panic_in_the_call_that_is_blamed() {
    let header = header();
    run(&header, 7, "execute");
    let blamed = run(&header, 7, "execute").unwrap();
    assert_eq!(blamed_again(&header, blamed), None, "the panic was in no call");
    for (order, method, is_blamed) in
        [(7, "execute", true), (6, "execute", false), (7, "advance", false)]
    {
        let mut guest = Noting::new(Box::new(Dying(method)), header.clone());
        catch_unwind(AssertUnwindSafe(|| call_all(&mut guest, order))).unwrap_err();
        assert_eq!(blamed_again(&header, blamed), is_blamed.then_some(blamed), "{method}");
    }
}
