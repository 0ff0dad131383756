//! Freezes of a policy (A12), between two clients of the library.

use coordination_client::raw::Guard;
use coordination_client::{Error, Space, key};
use testing::processes::PATIENCE;
use testing::processes::clients::runtime;

use super::{User, builder};

/// Whether a request gets through that takes twenty round trips of the client that changes the
/// policy. The canary is a client that does not wait for freezes.
async fn slow_request_passes(near: &Space, far: &Space, is_canary: bool) -> bool {
    let freeze = far.freeze_policy(PATIENCE).await.unwrap();
    let (_, stamp) = far.policy().await.unwrap().unwrap();
    let change = async {
        if !is_canary {
            near.await_policy_freezes().await.unwrap();
        }
        near.replace_policy(stamp, b"users").await.unwrap();
    };
    let request = async {
        for _ in 0..20 {
            near.put(key!["near"], "").await.unwrap();
        }
        let result = far.guarded(Guard::new(stamp, None)).put(key!["far"], "").await;
        drop(freeze);
        result
    };
    match tokio::join!(change, request).1 {
        Err(Error::OldPolicy) => false,
        result => result.map(|_| true).unwrap(),
    }
}

/// There is always a freeze, until the change has ended its wait.
async fn a_change_passes_steady_freezes(near: &Space, far: &Space) {
    let mut freeze = far.freeze_policy(PATIENCE).await.unwrap();
    let freeze_steadily = async {
        for _ in 0..2000 {
            let next = far.freeze_policy(PATIENCE).await.unwrap();
            drop(std::mem::replace(&mut freeze, next));
        }
    };
    tokio::select! {
        waited = near.await_policy_freezes() => waited.unwrap(),
        () = freeze_steadily => panic!("the change has waited for later freezes"),
    }
}

#[test]
fn a12_neither_a_slow_request_nor_a_change_starves() {
    let cluster = builder().start();
    let user = User::of(&cluster);
    user.ok("space create s --users all --client 0");
    runtime().block_on(async {
        let [near, far] = [1, 2].map(|client| user.connect(client).space_unchecked("s"));
        assert!(slow_request_passes(&near, &far, false).await);
        assert!(!slow_request_passes(&near, &far, true).await, "the canary survived");
        a_change_passes_steady_freezes(&near, &far).await;
    });
}
