//! The coordination service and its decoders, against any requests and any lease clock.
//!
//! A twin that is restored from its snapshots must give the same replies, news and chunks.
//!
//! The input is a sequence of steps: a control byte, a length byte, and a message of that length.
//! Bits 0 and 1 of the control byte name the client. Bit 2 restores the twin first. The other bits
//! advance the clock by that many milliseconds; their highest value advances it to its end. Their
//! second highest also switches to the large limits, and their third highest to level 1. The fourth
//! highest switches to the newest level, and the fifth highest puts an envelope around the
//! message.
//!
//! A client with a space's key takes each message as the answer to the request before it.

use coordination::encryption::{Comparison, SpaceKey, tests_of_values};
use coordination::{
    Answer, Batch, BatchOutcome, Envelope, Guard, Outcome, Preview, QueryReply, Reply, Request,
    Service, Sizes, SpaceRequest,
};
use protocol::application::{
    Application, ClientId, Delivered, MAX_PREVIEW_BYTES, Micros, OrderId, OrderNumber, Query,
};
use shared_registers::crypto::Secret;

const SIZES: Sizes =
    Sizes { segment_bytes: 200, history_changes: 8, page_bytes: 60, reply_bytes: 200 };

pub(crate) fn run(mut bytes: &[u8]) {
    let [mut steady, mut twin] = [SIZES; 2].map(Service::with_sizes);
    let key = SpaceKey::new("s", 1, Secret::new([0; 32]));
    let mut asked = SpaceRequest::Batch(Batch::default());
    for order in (1..=crate::MAX_ACTS as u64).map(OrderNumber) {
        let [control, len, rest @ ..] = bytes else { return };
        let payload;
        (payload, bytes) = rest.split_at(rest.len().min(usize::from(*len)));
        decode(payload);
        open(&key, &mut asked, payload);
        let envelope = (control >> 3 == 27).then(|| Envelope::encode(key.id(), &Guard::default()));
        let payload = &[&envelope.unwrap_or_default(), payload].concat();
        if control & 4 != 0 {
            let chunks = twin.snapshot();
            twin = Service::with_sizes(SIZES);
            twin.restore(&chunks).expect("a service opens its own snapshot");
        }
        let micros = if control >> 3 == 31 { u64::MAX } else { 1000 * u64::from(control >> 3) };
        let id = OrderId { client: ClientId(u32::from(control & 3)), ..OrderId::default() };
        let [first, second] = [&mut steady, &mut twin].map(|service| {
            if control >> 3 == 30 {
                service.raise_limits();
            }
            if let bits @ (28 | 29) = control >> 3 {
                let level = if bits == 29 { 1 } else { coordination::level::LEVEL };
                service.raise_level(level, 0).expect("this level is known");
            }
            service.advance(micros);
            let queried = service.query(&Query::new(id.client, payload, Micros(0)));
            let queried = queried.map(|it| QueryReply::decode(&it).expect("clients can decode it"));
            let queried = (queried, service.poll(id.client, payload));
            let reply = service.execute(&Delivered { order, id, time: Micros(0), payload });
            let decodes = Reply::decode_with_limits(&reply).is_ok()
                || Reply::decode_with_level(&reply).is_ok()
                || Reply::decode_with_bundle(&reply).is_ok()
                || Reply::decode_with_copy(&reply).is_ok()
                || Reply::decode_with_move(&reply).is_ok()
                || Reply::decode_with_scrub(&reply).is_ok()
                || Reply::decode_with_protection(&reply).is_ok();
            assert!(decodes, "clients can decode every reply");
            service.check_invariants();
            (queried, reply, previews(service, order), service.snapshot(), service.level_info())
        });
        assert_eq!(first, second);
    }
}

/// What a decoder accepts survives another round trip.
fn decode(bytes: &[u8]) {
    assert_eq!(QueryReply::decode_shared(bytes.to_vec()), QueryReply::decode(bytes));
    if let Ok(request) = Request::decode(bytes) {
        assert_eq!(Request::decode(&request.encode()), Ok(request));
    }
    if let Ok(preview) = Preview::decode(bytes) {
        assert_eq!(Preview::decode(&preview.encode()), Ok(preview));
    }
    if let Ok((reply, _)) = Reply::decode_with_limits(bytes) {
        if let Err(error) = &reply.answer {
            assert!(!error.to_string().contains(char::is_control), "{error:?}");
        }
        assert_eq!(Reply::decode(&reply.encode()), Ok(reply));
    }
}

/// Nobody has encrypted with this key, so no answer may give a value.
fn open(key: &SpaceKey, asked: &mut SpaceRequest, message: &[u8]) {
    if let Ok(Request::Space(_, request)) = Request::decode(message) {
        *asked = request;
    }
    let result = key.open_result(asked, message.to_vec());
    if let Some(Ok(Answer::Batch(done))) = result.map(|it| it.reply.answer) {
        assert!(!has_value(&done), "{done:?}");
    }
    let Ok(Reply { answer: Ok(mut answer), .. }) = Reply::decode(message) else { return };
    if let Answer::Batch(done) = &answer
        && let Some(Outcome::Get(page)) = done.outcomes.first()
    {
        for test in tests_of_values(asked) {
            let taken = Comparison::new(test).take(key, page.clone());
            assert_eq!(taken.is_ok(), page.entries.is_empty());
        }
    }
    match (key.open_answer(asked, &mut answer), &answer) {
        (Err(why), _) => assert!(!why.to_string().contains(char::is_control), "{why:?}"),
        (Ok(()), Answer::Batch(done)) => assert!(!has_value(done), "{done:?}"),
        (Ok(()), Answer::Changes(page)) => {
            assert!(page.events.iter().all(|event| event.new.is_none() && event.old.is_none()));
        }
        (Ok(()), other) => assert!(!matches!(other, Answer::Collected(_) | Answer::Cancelled(_))),
    }
}

fn has_value(done: &BatchOutcome) -> bool {
    done.outcomes.iter().any(|outcome| match outcome {
        Outcome::Get(page) => page.entries.iter().any(|entry| !entry.value.is_empty()),
        Outcome::Put { old, .. } => old.is_some(),
        Outcome::Delete { old, .. } => !old.is_empty(),
        Outcome::Batch(inner) => has_value(inner),
    })
}

/// The previews of the clients that this request has concerned. The server must learn of each.
fn previews(service: &mut Service, order: OrderNumber) -> Vec<Vec<u8>> {
    let concerned = Vec::from_iter((0..4).map(ClientId).filter(|&c| service.news(c) == order));
    assert_eq!(service.take_clients_with_news(), concerned);
    let previews = Vec::from_iter(concerned.into_iter().map(|c| service.news_preview(c)));
    for preview in previews.iter().filter(|preview| !preview.is_empty()) {
        assert!(preview.len() <= MAX_PREVIEW_BYTES && Preview::decode(preview).is_ok());
    }
    previews
}
