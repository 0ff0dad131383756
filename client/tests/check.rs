//! Tests `application::check` (J10) with a small bank, into which each test builds one fault.

use std::collections::{BTreeMap, HashMap};
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::time::UNIX_EPOCH;

use client::application::{Application, Bytes, Delivered, KeyValue, Log, Malformed, Query, check};

const REQUESTS: [&str; 3] = ["alice 5", "bob 7", "alice 1"];

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    HashOrder,
    ForgetsItsCounter,
    RefusesItsSnapshot,
    ReadsSeconds,
    DrawsANumber,
    TrustsUtf8,
    Overflows,
    QueryPanics,
}

/// A request `NAME AMOUNT` adds to an account.
struct Bank {
    fault: Fault,
    accounts: BTreeMap<String, u64>,
    deposits: u64,
}

impl Bank {
    fn deposit(&mut self, request: &[u8]) -> Option<u64> {
        let text = str::from_utf8(request);
        assert!(text.is_ok() || self.fault != Fault::TrustsUtf8, "not UTF-8");
        let (name, amount) = text.ok()?.split_once(' ')?;
        let sum = self.accounts.get(name).unwrap_or(&0).checked_add(amount.parse().ok()?);
        assert!(sum.is_some() || self.fault != Fault::Overflows, "overflow");
        self.accounts.insert(name.into(), sum?);
        sum
    }
}

impl Application for Bank {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let Some(balance) = self.deposit(message.payload) else { return b"invalid".into() };
        self.deposits += 1;
        let receipt = match self.fault {
            Fault::ReadsSeconds => UNIX_EPOCH.elapsed().unwrap().as_secs(),
            Fault::DrawsANumber => getrandom::u64().unwrap(),
            Fault::ForgetsItsCounter => self.deposits,
            _ => message.time.0,
        };
        format!("{balance}, receipt {receipt}").into()
    }

    fn query(&self, query: &Query<'_>) -> Option<Vec<u8>> {
        (self.fault == Fault::QueryPanics).then(|| vec![query.payload[0]])
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        let chunk = |(name, balance)| Bytes::from(format!("{name} {balance}"));
        if self.fault == Fault::HashOrder {
            return self
                .accounts
                .iter()
                .collect::<HashMap<_, _>>()
                .into_iter()
                .map(chunk)
                .collect();
        }
        self.accounts.iter().map(chunk).collect()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        if self.fault == Fault::RefusesItsSnapshot && chunks.len() > 1 {
            return Err(Malformed);
        }
        chunks.iter().try_for_each(|chunk| self.deposit(chunk).map(drop).ok_or(Malformed))
    }
}

fn bank(fault: Fault) -> impl Fn() -> Bank {
    move || Bank { fault, accounts: BTreeMap::new(), deposits: 0 }
}

#[track_caller]
fn assert_caught(fault: Fault, parts: &[&str]) {
    let panic = catch_unwind(|| check(bank(fault), &REQUESTS)).expect_err("the fault is missed");
    let message = panic.downcast_ref::<String>().unwrap();
    assert!(parts.iter().all(|part| message.contains(part)), "{message}");
}

#[test]
fn j10_correct_applications_pass_with_requests_of_any_type() {
    let owned: Vec<Vec<u8>> = vec![Vec::new(), vec![0xff; 100_000]];
    std::thread::scope(|scope| {
        scope.spawn(|| check(bank(Fault::None), &REQUESTS));
        scope.spawn(|| check(KeyValue::default, &owned));
        scope.spawn(|| check(Log::default, &[b"a", b"b"]));
        scope.spawn(|| check(Log::default, &[String::from("a")]));
    });
}

#[test]
fn j10_the_order_of_a_hash_table_is_caught() {
    assert_caught(Fault::HashOrder, &["of the snapshot differs", "`BTreeMap`"]);
}

#[test]
fn j10_state_that_the_snapshot_lacks_is_caught_at_the_first_request_that_shows_it() {
    let place = r#"the reply differs between two instances at requests[1] = "bob 7""#;
    let replies = [r#""7, receipt 2""#, r#""7, receipt 1""#];
    assert_caught(Fault::ForgetsItsCounter, &[place, replies[0], replies[1], "all of the state"]);
}

#[test]
fn j10_a_restore_that_refuses_its_own_snapshot_is_caught() {
    assert_caught(Fault::RefusesItsSnapshot, &["before requests[2]", "`restore` refused"]);
}

#[test]
fn j10_a_clock_in_whole_seconds_and_random_numbers_are_caught() {
    assert_caught(Fault::ReadsSeconds, &["requests[0]", "`Delivered::time`"]);
    assert_caught(Fault::DrawsANumber, &["requests[0]", "no random numbers"]);
}

#[test]
fn j10_a_panic_names_the_damaged_request() {
    let copy = r#"panicked at "\xfflice 5", a damaged copy of requests[0] = "alice 5": not UTF-8"#;
    assert_caught(Fault::TrustsUtf8, &[copy, "Reply with an error"]);
    assert_caught(Fault::Overflows, &["a damaged copy of requests[0]", ": overflow"]);
    assert_caught(Fault::QueryPanics, &[r#"panicked at "", a damaged copy"#]);
}

#[test]
#[should_panic = "there is nothing to check"]
fn j10_no_requests_are_no_test() {
    check(Log::default, &[""; 0]);
}

#[test]
fn j10_each_run_executes_the_same_bounded_number_of_requests() {
    struct Recorder<'a>(&'a Mutex<Vec<String>>);
    impl Application for Recorder<'_> {
        fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
            self.0.lock().unwrap().push(format!("{message:?}"));
            Vec::new()
        }
        fn snapshot(&mut self) -> Vec<Bytes> {
            Vec::new()
        }
        fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
            Ok(())
        }
    }
    let requests: Vec<_> = (0..1000).map(|number| format!("pay alice bob {number}")).collect();
    let [first, second] = [(); 2].map(|()| {
        let executed = Mutex::default();
        check(|| Recorder(&executed), &requests);
        executed.into_inner().unwrap()
    });
    assert!(first == second);
    let per_instance = first.len() / 2;
    assert!((6000..=8000).contains(&per_instance), "{per_instance}");
}
