//! The traits that b4d88ef added, each with only the methods that it required then.

use std::io;

use etcd_snapshot::Source;
use protocol::guest::port::Driver;
use protocol::guest::{Action, Event};

use crate::any;
use crate::traits::User;

impl Source for User {
    fn size(&self) -> io::Result<u64> {
        any()
    }

    fn fill(&self, _: u64, _: &mut [u8]) -> io::Result<()> {
        any()
    }
}

impl Driver for User {
    fn execute(&mut self, _: Action) -> Option<Event<'static>> {
        any()
    }

    fn ring(&mut self) {}
}
