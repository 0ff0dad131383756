//! Tests a request with a damaged MAC. The sequencer's host drops and reports it. Other requests
//! continue in the same term, and an intact copy is still accepted.

use protocol::messages::{OrderMessage, Refusal, ToClient};

use crate::DIFATO;
use crate::attacker::RawClient;
use testing::processes::clients::{Traffic, one_order};
use testing::processes::{Builder, until};

fn damaged(order: &OrderMessage, server: u16) -> OrderMessage {
    let mut order = order.clone();
    order.macs[usize::from(server)][0] ^= 1;
    order
}

#[test]
fn an_order_with_a_damaged_mac_is_named_and_the_rest_goes_on_in_the_same_term() {
    let mut cluster = Builder::new(DIFATO).start();
    let mut traffic = Traffic::start(&cluster, 0, 32);
    traffic.await_more(100);
    let (term, sequencer) = (cluster.term(), cluster.sequencer());
    let client = RawClient::new(&cluster, 1);
    let mut connection = client.dial(&cluster, sequencer);
    let mut orders = Vec::new();
    for round in 1..=5 {
        let good = client.order(&cluster, round, &format!("by hand {round}"));
        let failed = cluster.counter(sequencer, "host_orders_mac_failed");
        connection.order(&damaged(&good, sequencer));
        until("the sequencer's host counts the request whose MAC fails", || {
            cluster.counter(sequencer, "host_orders_mac_failed") > failed
        });
        connection.await_message("word that the host refused it", |message| match message {
            ToClient::Refused { count, reason: Refusal::BadMac, .. } => {
                (*count == round).then_some(())
            }
            _ => None,
        });
        traffic.await_more(50);
        connection.order(&good);
        orders.push(connection.await_message(
            "a reply to the intact copy",
            |message| match message {
                ToClient::Reply(reply) if reply.count == round => Some(reply.order.0),
                _ => None,
            },
        ));
    }
    traffic.await_more(100);
    let answers = traffic.finish();
    assert_eq!(cluster.term(), term, "a damaged MAC changed the sequencer");
    assert!(cluster.counter(sequencer, "host_dropped_order_mac") >= 5);
    let order = one_order(&cluster.folder, answers.last().max(orders[4]));
    answers.assert_delivered_in(&order);
    let by_hand = order.iter().filter(|message| message.client.0 == 1);
    let by_hand: Vec<_> = by_hand.map(|m| (m.order.0, m.payload.clone())).collect();
    let wanted = (1..).map(|round| format!("by hand {round}").into_bytes());
    assert_eq!(by_hand, orders.into_iter().zip(wanted).collect::<Vec<_>>());
    cluster.assert_all_run();
}
