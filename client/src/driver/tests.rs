use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::atomic::Ordering;

use shared_registers::cluster::{ClientKeys, Cluster, ServerAddresses};
use shared_registers::crypto::{ClusterId, Secret};
use shared_registers::ids::ClientId;
use tokio::sync::oneshot;

use super::*;
use crate::limits::DROPPED_CALLS;

/// A client whose servers are unreachable.
fn config() -> ClientConfig {
    let nobody = "127.0.0.1:1".parse().unwrap();
    let server = |id| ServerAddresses { id, trusted: nobody, payload: nobody };
    let cluster = Cluster::new(ClusterId([3; 32]), 1, 1, "echo", (0..3).map(server).collect());
    let key = |id| Secret::new([id; 32]);
    let keys = ClientKeys {
        signing: key(9),
        orders: vec![key(1); 3],
        replies: vec![key(2); 3],
        listen_only: false,
    };
    let config = ClientConfig::new(&cluster, ClientId(0), &keys).unwrap();
    ClientConfig { max_in_flight: 4, ..config }
}

type Answer = oneshot::Receiver<Result<Reply, ClientError>>;

/// Submits a request of 1000 bytes whose deadline is `wait` from now.
async fn submit(driver: &mut Driver, load: &Arc<AtomicUsize>, wait: Duration) -> Answer {
    let ((answer, pending), load) = (oneshot::channel(), load.clone());
    let (payload, deadline, bytes) = (vec![0; 1000], Instant::now() + wait, 1000);
    load.fetch_add(bytes, Ordering::Relaxed);
    let request = Request {
        payload,
        deadline,
        answer,
        slot_waiter: None,
        bytes,
        load,
        trail: crate::trail::Trail::default(),
        logged_as: None,
    };
    driver.enqueue(request, Instant::now());
    poll_fn(|cx| Poll::Ready(Pin::new(&mut *driver).poll(cx).is_ready())).await;
    pending
}

/// An application may keep submitting for days while nothing is answered.
#[test]
fn what_nobody_waits_for_any_more_is_not_kept() {
    run(async {
        let (_commands, queue) = mpsc::unbounded_channel();
        let (mut driver, load) = (Driver::new(Arc::new(config()), queue), Arc::default());
        for _ in 0..50 {
            let answer = submit(&mut driver, &load, Duration::ZERO).await;
            assert!(matches!(answer.await.unwrap(), Err(ClientError::Deadline(_))));
        }
        assert_eq!((driver.queue.len(), driver.queue.free_slots()), (0, 4));
        assert_eq!(driver.queue.free_bytes(), driver.config.max_bytes_in_flight);
        assert_eq!((load.load(Ordering::Relaxed), Arc::strong_count(&load)), (0, 1));
        assert_eq!(driver.session.unanswered().count(), 0, "nobody was sent any of it");
        // Calls that wait for a place and are dropped, some behind others that still wait.
        let mut waiting = VecDeque::new();
        for _ in 0..5000 {
            waiting.push_back(submit(&mut driver, &load, Duration::from_secs(60)).await);
            if waiting.len() > 20 {
                waiting.remove(10);
            }
            assert!(driver.queue.len() <= 20 + 20 + DROPPED_CALLS as usize);
        }
    });
}

fn run<F: Future<Output = ()>>(test: F) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let test = async { tokio::time::timeout(Duration::from_secs(20), test).await };
    runtime.block_on(test).expect("it takes too long");
    // Do not wait for a running name lookup.
    runtime.shutdown_background();
}

#[test]
fn servers_are_dialed_by_name_and_one_without_an_address_holds_up_no_other() {
    run(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        // The label is too long for DNS, so no query is sent.
        let nobody = "x".repeat(64);
        let mut config = config();
        config.servers = vec![format!("{nobody}:1"), format!("localhost:{port}"), nobody.clone()];
        config.deadline = Duration::from_millis(300);
        let client = crate::Client::connect(config);
        let (dialed, answer) = tokio::join!(listener.accept(), client.invoke(vec![1]));
        assert!(dialed.is_ok());
        let error = answer.unwrap_err().to_string();
        let account = format!("server 0 unreachable (cannot look up its name {nobody}: ");
        assert!(error.contains(&account), "{error}");
        assert!(error.contains("server 2 unreachable"), "{error}");
    });
}

#[test]
fn a_dropped_call_gives_back_no_slot_that_it_never_had() {
    run(async {
        let (_commands, queue) = mpsc::unbounded_channel();
        let (mut driver, load) = (Driver::new(Arc::new(config()), queue), Arc::default());
        let mut calls = Vec::new();
        for _ in 0..7 {
            calls.push(submit(&mut driver, &load, Duration::from_secs(60)).await);
        }
        // Four have a slot. Of those that wait, the first is dropped, and the second gets one.
        calls.remove(4);
        driver.queue.remove(Ticket(1));
        driver.queue.assign_slots();
        assert_eq!(
            (driver.queue.newest_with_slot().unwrap(), driver.queue.free_slots()),
            (Ticket(6), 0)
        );
        assert_eq!((driver.queue.len(), load.load(Ordering::Relaxed)), (5, 5000));
    });
}
