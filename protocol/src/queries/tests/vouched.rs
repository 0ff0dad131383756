//! When a client asks for vouchers. The simulator's `queries::vouchers` has the attacks on them.

use shared_registers::crypto::{ClusterId, Secret};

use super::*;

/// Three servers, and a client that may ask them for vouchers.
fn bench() -> Bench {
    let mut bench = Bench::new();
    let secret = Secret::new([1; 32]);
    let keys = VoucherKeys::new(ClusterId([2; 32]), vec![secret.mac_key(); 3], &secret);
    bench.asker.use_vouchers(keys);
    bench
}

/// The servers that get a query, and whether it has a nonce.
fn asked(outputs: Vec<Output>) -> Vec<(u16, bool)> {
    let sent = |output| match output {
        Output::Send(to, query) => Some((to.0, query.split_nonce().0.is_some())),
        _ => None,
    };
    outputs.into_iter().filter_map(sent).collect()
}

#[test]
fn q10_only_a_pause_brings_nonces() {
    let mut bench = bench();
    assert_eq!(asked(bench.read()), [(0, false), (1, false), (2, false)]);
    assert_eq!(bench.pass(PATIENCE), [(1, None)]);
    bench.step(Input::Disconnected(ServerId(2)));
    assert_eq!(asked(bench.read()), [(0, true), (1, true)]);
    assert_eq!(ends(bench.step(Input::Disconnected(ServerId(1)))), [(2, None)]);
    assert_eq!(ends(bench.read()), [(3, None)]);
}

#[test]
fn q13_reads_that_fail_do_not_wait_for_the_last_server_and_then_pause() {
    let mut bench = bench();
    bench.read();
    bench.pass(PATIENCE);
    for number in 2..10 {
        assert_eq!(asked(bench.read()).len(), 3);
        assert_eq!(bench.answers(number, &[(1, "unvouched"); 2]), [(number, None)]);
    }
    assert_eq!(ends(bench.read()), [(10, None)]);
}

#[test]
fn a_vouched_answer_comes_back_as_it_went() {
    let voucher = Some(Box::new(Voucher { lengths: [1, 2, u64::MAX].into(), mac: [3; 32] }));
    let answer = NamedAnswer { voucher, ..AnswerFrame { number: 7, result: None }.into() };
    let mut bytes = Vec::new();
    answer.encode_into(&mut bytes);
    assert_eq!(NamedAnswer::decode(&bytes), Some(answer));
    assert!((0..bytes.len()).all(|len| NamedAnswer::decode(&bytes[..len]).is_none()));
}
