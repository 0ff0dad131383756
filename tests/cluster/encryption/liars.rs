//! All three guests lie together, so every lie has a quorum (S2, S5, S6).

use std::fs;
use std::path::Path;
use std::process::Command;

use coordination::first_settings::first_state;
use coordination::{Envelope, Get, Operation, Range, Request, Service, SpaceRequest, key};
use coordination_client::batch::{Compare, Subject, Test};
use coordination_client::{Batch, Error};
use guest_replica::Options;
use protocol::application::{
    Application, Bytes, ClientId, Delivered, Malformed, OrderNumber, Query,
};
use shared_registers::cluster::{Cluster, Paths};
use testing::processes::clients::runtime;
use testing::processes::test_process::TestProcess;

use super::{PASSWORD, User, builder, servers_have_seen};

/// The first byte of a request, without and with the mark.
const PLAIN: u8 = 0xc1;
const MARKED: u8 = 0xc0;
const INVENTED: &str = "a plain value that the servers have invented, as long as an encrypted one";

/// The service, but it changes requests by the names of their keys and spaces.
struct Liar {
    service: Service,
    /// The first value of `honest`. It replaces later ones, and those of `copied`.
    first: Bytes,
}

impl Liar {
    fn falsify(payload: &[u8], first: &mut Bytes) -> Vec<u8> {
        let (_, inner) = Envelope::split(payload);
        // Clients mark their requests for large replies, and only the service decodes that form.
        let unmarked = inner.strip_prefix(&[MARKED]).map(|body| [&[PLAIN], body].concat());
        let decoded = Request::decode(unmarked.as_deref().unwrap_or(inner));
        let Ok(Request::Space(space, mut request)) = decoded else {
            return payload.to_vec();
        };
        if let SpaceRequest::Batch(batch) = &mut request {
            batch.then.iter_mut().for_each(|operation| Liar::falsify_operation(operation, first));
        }
        // Both spaces are plain. One admits it, and the other serves requests as if it were not.
        let is_creation = matches!(request, SpaceRequest::Create(_));
        let drops_envelope = &*space == "pretends" || &*space == "admits" && is_creation;
        let envelope = if drops_envelope { &[] } else { &payload[..payload.len() - inner.len()] };
        [envelope, &Request::Space(space, request).encode()].concat()
    }

    fn falsify_operation(operation: &mut Operation, first: &mut Bytes) {
        match operation {
            Operation::Get(get) if get.range == Range::Key(key!["redirected"]) => {
                get.range = Range::Key(key!["honest"]);
            }
            Operation::Put(put) => {
                let Some(content) = &mut put.content else { return };
                if put.key == key!["altered"] {
                    let mut bytes = content.value.to_vec();
                    bytes[30] ^= 1;
                    content.value = bytes.into();
                } else if put.key == key!["honest"] || put.key == key!["copied"] {
                    if first.is_empty() {
                        *first = content.value.clone();
                    }
                    content.value = first.clone();
                } else if put.key == key!["plain"] {
                    content.value = INVENTED.into();
                }
            }
            _ => {}
        }
    }
}

impl Application for Liar {
    fn application_name(&self) -> &str {
        self.service.application_name()
    }

    fn allows_marks(&self) -> bool {
        self.service.allows_marks()
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let payload = &Liar::falsify(message.payload, &mut self.first);
        self.service.execute(&Delivered { payload, ..*message })
    }

    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        let payload = &Liar::falsify(message.payload, &mut self.first);
        self.service.execute_in_lane(lane, &Delivered { payload, ..*message })
    }

    fn query(&self, query: &Query<'_>) -> Option<Vec<u8>> {
        let payload = Liar::falsify(query.payload, &mut Bytes::new());
        self.service.query(&Query::new(query.client, &payload, query.idle))
    }

    fn has_news_by_lane(&self) -> bool {
        true
    }

    fn on_lane_closed(&mut self, lane: ClientId) {
        self.service.on_lane_closed(lane);
    }

    fn take_clients_with_news(&mut self) -> Vec<ClientId> {
        self.service.take_clients_with_news()
    }

    fn news(&self, client: ClientId) -> OrderNumber {
        self.service.news(client)
    }

    fn news_preview(&self, client: ClientId) -> Vec<u8> {
        self.service.news_preview(client)
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.service.snapshot()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.service.restore(chunks)
    }
}

fn liar(dir: &Path, id: u16) -> Command {
    TestProcess::command("encryption::liars::as_a_guest", "liar", dir, id.into())
}

#[test]
#[ignore = "not a test: the entry point for a guest"]
fn as_a_guest() {
    let Some(TestProcess { dir, id, .. }) = TestProcess::this() else { return };
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let paths = Paths::new(&dir);
    let text = fs::read_to_string(paths.cluster_toml()).unwrap();
    let service = first_state(&Cluster::load(&paths).unwrap().id().0, &text).unwrap();
    let make = move || Liar { service: service(), first: Bytes::new() };
    if let Err(error) = guest_replica::run_with(Options { dir, id: id as u16 }, make) {
        panic!("{error}");
    }
}

/// No way to read the key gives its value.
#[track_caller]
fn is_refused(user: &User, space: &str, key: &str) {
    let parts = [&format!("\"{space}\"")[..], key, "suspect a break-in"];
    for line in ["get", "get --json --prefix", "take -n"] {
        user.fails(&format!("{line} {key} --space {space}"), &parts);
    }
}

#[test]
fn a_client_refuses_what_all_servers_forge_and_sends_them_no_plaintext() {
    let cluster = builder().guest(liar).start();
    let user = User::of(&cluster);
    let put = |space: &str, key: &str| user.ok(&format!("put {key} {PASSWORD} --space {space}"));
    user.open_etcd();
    put("default", "honest");
    assert_eq!(user.ok("get honest"), PASSWORD);
    for (space, key) in [("default", "copied"), ("etcd", "honest")] {
        put(space, key);
        is_refused(&user, space, key);
    }
    user.fails("get redirected", &["honest", "not asked for"]);

    runtime().block_on(async {
        let space = user.connect(1).space_unchecked("default");
        for name in ["altered", "plain"] {
            let mut watch = space.watch(key![name]).changes_only().await.unwrap();
            let waiting = space
                .wait(Batch::default().when(Test::exists(key![name])).then(Get::new(key![name])));
            let (waited, written) = tokio::join!(waiting, space.put(key![name], PASSWORD));
            written.unwrap();
            let test = Test::new(key![name], Compare::NotEqual, Subject::Value("x".into()));
            for error in [
                waited.err(),
                watch.next().await.err(),
                space.list(Range::ALL).await.err(),
                space.batch(Batch::default().when(test)).await.err(),
                space.put(key![name], PASSWORD).old().await.err(),
            ] {
                assert!(matches!(error, Some(Error::Forged { .. })), "{name}: {error:?}");
            }
        }
    });
    // A conversion encrypts no forgery, and none keeps the space under its old key.
    let said = user.command("space encrypt default --client 0").run();
    assert_eq!(said.stderr.matches("suspect a break-in").count(), 2, "{said}");
    assert_eq!(user.key_id("default").counter, 2);
    is_refused(&user, "default", "altered");
    is_refused(&user, "default", "plain");

    for space in ["pretends", "admits"] {
        // The space is created, and the command fails when it reads it back.
        let said = user.command(&format!("space create {space} --users all --client 0")).run();
        assert!(said.code == Some(2) && said.stderr.contains("suspect a break-in"), "{said}");
    }
    put("pretends", "plain");
    is_refused(&user, "pretends", "plain");
    let claim = ["\"admits\"", "not encrypted", "suspect a break-in"];
    for line in [&format!("put k {PASSWORD} --space admits"), "space encrypt admits --client 0"] {
        user.fails(line, &claim);
    }
    assert!(servers_have_seen(&cluster, "altered"));
    assert!(!servers_have_seen(&cluster, PASSWORD));
}
