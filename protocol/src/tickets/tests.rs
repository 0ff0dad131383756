use shared_registers::channel::{Channel, ChannelError, NONCE_BYTES, Party};
use shared_registers::crypto::{ClusterId, MacKey, Secret};
use shared_registers::ids::{ClientId, ServerId};

use super::*;
use crate::limits::{RENEW_AFTER, RENEWAL_GAP};

const GUEST: Party = Party::Guest(ServerId(1));
const CLIENT: Party = Party::Client(ClientId(3));

fn endpoint(me: Party) -> Endpoint {
    Endpoint { me, cluster: ClusterId([9; 32]), max_frame: 100 }
}

fn key() -> MacKey {
    Secret::new([5; 32]).mac_key()
}

/// A dialer and an acceptor that has its hello. Each has drawn its nonce at as many microseconds.
fn greeted(nonces: [u8; 2]) -> [Handshake; 2] {
    let [first, second] = nonces.map(|it| ([it; NONCE_BYTES], Micros(it.into())));
    let mut hello = Vec::new();
    let dialer = Handshake::dial(endpoint(CLIENT), GUEST, first, &mut hello);
    let mut acceptor = Handshake::accept(endpoint(GUEST), second);
    assert!(matches!(acceptor.receive(&hello), Ok(Progress::NeedsKey(CLIENT))));
    [dialer, acceptor]
}

fn expiry(progress: Result<Progress, ChannelError>) -> Result<Expiry, ChannelError> {
    let Progress::Open(opened) = progress? else { panic!("it is not open") };
    Ok(opened.expiry)
}

/// Completes a handshake in which the acceptor has this key.
fn complete(
    [mut dialer, mut acceptor]: [Handshake; 2],
    its: &MacKey,
) -> Result<[Expiry; 2], ChannelError> {
    let (mut answer, mut confirmation) = (Vec::new(), Vec::new());
    acceptor.use_key(its, &mut answer)?;
    dialer.receive(&answer)?;
    let dialers = expiry(dialer.use_lasting_key(&key(), &mut confirmation))?;
    Ok([dialers, expiry(acceptor.receive(&confirmation))?])
}

fn ticket(nonces: [u8; 2]) -> MacKey {
    let question = greeted(nonces)[1].question().unwrap();
    shared_registers::ticket::derive(&key(), &endpoint(GUEST).cluster, &question.digest).mac_key()
}

#[test]
fn e1_a_ticket_opens_only_the_connection_with_both_its_nonces() {
    for (key, fits) in
        [(ticket([1, 2]), true), (ticket([1, 3]), false), (ticket([3, 2]), false), (key(), false)]
    {
        assert_eq!(complete(greeted([1, 2]), &key).is_ok(), fits);
    }
}

#[test]
fn e3_each_end_counts_90_seconds_from_its_own_nonce() {
    let [dialer, acceptor] = complete(greeted([1, 2]), &ticket([1, 2])).unwrap();
    assert!(!dialer.has_passed(Micros(90_000_000)) && dialer.has_passed(Micros(90_000_001)));
    assert_eq!(acceptor.left(Micros(0)), Some(Micros(90_000_002)));
}

#[test]
fn a_notice_takes_the_place_of_the_answer() {
    let notice = NoHost { still_ms: 1_500, sync_ms: 7, sync_hangs: true };
    let [mut dialer, _] = greeted([1, 2]);
    assert!(matches!(dialer.receive(&notice.encode()), Ok(Progress::NoHost(it)) if it == notice));
    assert!(dialer.use_lasting_key(&key(), &mut Vec::new()).is_err());
}

#[test]
fn e6_a_hello_for_a_fixed_key_is_refused() {
    let (nonce, mut hello) = ([1; NONCE_BYTES], Vec::new());
    Channel::dial((CLIENT, GUEST), &key(), endpoint(CLIENT).cluster, nonce, 100, &mut hello);
    let mut acceptor = Handshake::accept(endpoint(GUEST), (nonce, Micros(0)));
    assert!(matches!(acceptor.receive(&hello), Err(ChannelError::NotOurs)));
}

#[test]
fn e4_each_connection_is_renewed_after_45_to_60_seconds_and_one_at_a_time() {
    for (n, random) in [(3, 0), (3, 7_999_999), (shared_registers::limits::MAX_SERVERS, 7_999_999)]
    {
        let (mut renewals, mut opened) = (Renewals::new(Micros(0), n, random), vec![Micros(0); n]);
        for turn in 0..3 * n {
            let now = renewals.due();
            assert_eq!(renewals.take_due(Micros(now.0 - 1)), None);
            assert_eq!(renewals.take_due(now), Some(ServerId((turn % n) as u16)));
            let age = now.since(std::mem::replace(&mut opened[turn % n], now));
            assert!((RENEW_AFTER..=Micros::from_ms(60_000)).contains(&age), "{n}: {age:?}");
            assert!(renewals.due().since(now) >= RENEWAL_GAP);
        }
    }
}
