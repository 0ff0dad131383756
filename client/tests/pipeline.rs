//! Tests that a pipeline ends at its first failure. Each test tells the same story to a client of
//! independent calls, which goes on, and so shows the hole that the pipeline must not have.

use std::time::Duration;

use client::{Client, ClientError, ClientId, OrderId, Outcome};
use testing::processes::clients::runtime;
use testing::processes::fake::{BOUND, Behaviour, Fake};
use tokio::time::timeout;

/// Runs `story` with a pipeline and with independent calls. Returns what each has got ordered.
fn ordered(servers: Behaviour, story: impl AsyncFn(&Client, bool)) -> [String; 2] {
    [true, false].map(|is_pipeline| {
        runtime().block_on(async {
            let fake = Fake::start(&[servers; 3]).await;
            let mut config = fake.config();
            config.resend = Duration::from_millis(20);
            let client = Client::connect(if is_pipeline { config.in_pipeline() } else { config });
            timeout(BOUND, story(&client, is_pipeline)).await.expect("it takes too long");
            // The servers answer this only after they have read what the story has sent them.
            client.subscribe_now().await.unwrap();
            String::from_utf8(fake.delivered().join(&b' ')).unwrap()
        })
    })
}

/// Sends one more request, which only a pipeline refuses.
async fn go_on(client: &Client, is_pipeline: bool) {
    match client.broadcast("last".into()).await {
        Ok(_) => assert!(!is_pipeline),
        Err(ClientError::Deadline(why)) => {
            assert!(
                is_pipeline && why.after_failure && why.outcome == Outcome::NotOrdered,
                "{why}"
            );
        }
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn nothing_follows_a_request_that_was_given_up_unsent() {
    let ordered = ordered(Behaviour::Honest, async |client, is_pipeline| {
        let pending = client.submit("early".into()).await.unwrap();
        client.give_up().await.unwrap();
        assert_eq!(pending.await.unwrap_err().outcome(), Outcome::NotOrdered);
        go_on(client, is_pipeline).await;
    });
    assert_eq!(ordered, ["", "last"]);
}

#[test]
fn requests_in_flight_do_not_move_past_a_refused_one() {
    let ordered = ordered(Behaviour::RefusingOnly(b"bad"), async |client, is_pipeline| {
        client.broadcast("first".into()).await.unwrap();
        let refused = client.submit("bad".into()).await.unwrap();
        let behind = client.submit("behind".into()).await.unwrap();
        assert!(matches!(refused.await, Err(ClientError::Refused { .. })));
        let failure = behind.await.err().map(|error| error.outcome());
        assert_eq!(failure, is_pipeline.then_some(Outcome::NotOrdered));
        assert_eq!(client.unanswered().await.unwrap(), []);
        go_on(client, is_pipeline).await;
    });
    assert_eq!(ordered, ["first", "first behind last"]);
}

#[test]
fn a_payload_over_the_limit_stops_only_the_later_requests() {
    let ordered = ordered(Behaviour::Honest, async |client, is_pipeline| {
        let first = client.submit("first".into()).await.unwrap();
        assert!(matches!(
            client.submit(vec![0; 17 << 20]).await,
            Err(ClientError::TooLarge { .. })
        ));
        go_on(client, is_pipeline).await;
        first.await.unwrap();
    });
    assert_eq!(ordered, ["first", "first last"]);
}

#[test]
fn a_dropped_future_leaves_no_hole() {
    let ordered = ordered(Behaviour::Honest, async |client, _| {
        drop(client.submit("dropped".into()).await.unwrap());
        client.broadcast("last".into()).await.unwrap();
    });
    assert_eq!(ordered, ["dropped last", "last"]);
}

#[test]
fn a_resumed_request_that_has_waited_in_vain_may_still_have_been_ordered() {
    runtime().block_on(async {
        let mut config = Fake::start(&[Behaviour::Silent; 3]).await.config();
        config.max_in_flight = 1;
        config.deadline = Duration::from_millis(50);
        let id = |count| OrderId { client: ClientId(0), session: 7, count };
        let client = Client::connect(config.resume(id(5)).unwrap().in_pipeline());
        let (sent, waiting) = tokio::join!(client.invoke(vec![1]), client.invoke(vec![2]));
        let outcomes = [sent, waiting].map(|result| result.unwrap_err().outcome());
        assert_eq!(outcomes, [5, 6].map(|count| Outcome::Unknown { id: Some(id(count)) }));
    });
}
