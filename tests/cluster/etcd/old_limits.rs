//! A cluster without the large limits, which gets them while a front end runs.

use testing::processes::Builder;

use super::{Place, keys};
use crate::DIFATO;

#[test]
fn a_front_end_serves_before_and_after_the_switch() {
    let builder = Builder::new(DIFATO).application("coordination").old_limits();
    let cluster = builder.set("max_payload_bytes", 4 << 20).start();
    let place = Place { dir: cluster.folder.dir.clone(), space: "etcd".into() };
    let etcd = place.serve("");
    keys::long_answers(&etcd);
    let large = format!("'key': <a>, 'value': <{}>", "x".repeat(1 << 20));
    etcd.refuses("kv/put", &large, 3, "etcdserver: request is too large");

    place.command("settings --client 0 --large-limits").run().done();
    keys::largest_values(&etcd);
}
