//! The traits of 937869b, each with only the methods that it required then.

use std::sync::atomic::Ordering;

use protocol::application::{Application, Bytes, Delivered};
use protocol::bodies::EncodeBody;
use protocol::guest::Connection;
use protocol::guest::port::{Connections, Watch};
use protocol::messages::ToClient;
use rivals::message::Message;
use rivals::server::{Effects, Progress, RivalServer};
use shared_registers::codec::{Malformed, Put};
use shared_registers::ids::Micros;
use shared_registers::words::{Words, WordsMut};

use crate::any;

#[allow(dead_code)]
pub(crate) struct User;

impl Application for User {
    fn execute(&mut self, _: &Delivered<'_>) -> Vec<u8> {
        any()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        any()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        any()
    }
}

impl Watch for User {}

impl Connections for User {
    fn is_open(&self, _: Connection) -> bool {
        any()
    }

    fn has_room(&self, _: Connection) -> bool {
        any()
    }

    fn send(&mut self, _: Connection, _: ToClient) {}
}

impl EncodeBody for User {
    fn encode(&self, _: &mut Vec<u8>) {}
}

impl Words for User {
    fn len(&self) -> usize {
        any()
    }

    fn load(&self, _: usize, _: Ordering) -> u64 {
        any()
    }
}

impl WordsMut for User {
    fn store(&self, _: usize, _: u64, _: Ordering) {}
}

impl Put for User {
    fn put_u16(&mut self, _: u16) {}

    fn put_u32(&mut self, _: u32) {}

    fn put_u64(&mut self, _: u64) {}
}

impl RivalServer for User {
    fn step(&mut self, _: Micros, _: Vec<Message>) -> Effects {
        any()
    }

    fn deadline(&self) -> Micros {
        any()
    }

    fn progress(&self) -> Progress {
        any()
    }
}
