//! N2: the NEWS frame, and what a client believes.

use protocol::application::MAX_PREVIEW_BYTES;
use protocol::limits::NEWS_KEPT;
use protocol::messages::{ServerFrame, ToClient, decode, encode};
use protocol::news::{News, Tally};
use shared_registers::ids::OrderNumber;
use testing::hosts::id;

fn news(upto: u64, preview: &str) -> News {
    News { upto: OrderNumber(upto), preview: preview.to_owned().into() }
}

#[test]
fn n2_liars_neither_invent_nor_hide_news() {
    for f in 1..=3 {
        for lie in [0, 4, 5, 6, u64::MAX] {
            let mut tally = Tally::new(2 * f + 1);
            for preview in ["lie", "other", "lie"] {
                assert!((0..f).all(|liar| !tally.hear(id(liar), news(lie, preview))));
            }
            for correct in f..2 * f {
                tally.hear(id(correct), news(5, "true"));
                assert_eq!(*tally.believed(), news(lie.min(5), ""));
            }
            assert!(tally.hear(id(2 * f), news(5, "true")));
            assert_eq!(*tally.believed(), news(5, "true"));
        }
    }
}

#[test]
fn n2_previews_match_while_servers_are_a_few_frames_apart() {
    let mut tally = Tally::new(3);
    assert!((1..=NEWS_KEPT as u64 + 1).all(|upto| !tally.hear(id(0), news(upto, "x"))));
    assert!(tally.hear(id(1), news(1, "x")));
    assert_eq!(*tally.believed(), news(1, ""), "the matching frame is no longer kept");
    assert!(tally.hear(id(1), news(2, "x")));
    assert!(!tally.hear(id(1), news(1, "x")) && !tally.hear(id(3), news(9, "x")));
    assert_eq!(*tally.believed(), news(2, "x"));
}

#[test]
fn n2_numbers_go_back_on_new_connections() {
    let mut tally = Tally::new(3);
    assert_eq!([0, 1, 2].map(|i| tally.hear(id(i), news(9, "lost"))), [false, true, false]);
    assert_eq!([0, 1].map(|i| tally.forget(id(i))), [false, true]);
    assert_eq!(*tally.believed(), News::default());
    assert!((0..2).all(|i| tally.hear(id(i), news(4, "kept"))));
    assert_eq!(*tally.believed(), news(4, "kept"));
}

#[test]
fn news_and_refusals_have_their_own_tags() {
    let of_size = |bytes| ServerFrame::News(news(7, &"x".repeat(bytes)));
    for frame in [of_size(0), of_size(MAX_PREVIEW_BYTES), ServerFrame::Private] {
        assert!(decode::<ToClient>(&frame.encode()).is_err());
        assert_eq!(ServerFrame::decode(&frame.encode()), Ok(frame));
    }
    for bytes in [&of_size(MAX_PREVIEW_BYTES + 1).encode()[..], b"NEWS1234567", b"PRIVx", b""] {
        assert!(ServerFrame::decode(bytes).is_err());
    }
    assert_eq!(ServerFrame::Message(ToClient::Sign).encode(), encode(&ToClient::Sign));
}
