//! The traits that d0164e9 added, each with only the methods that it required then.

use std::io;
use std::net::{IpAddr, TcpStream};
use std::os::fd::{AsFd, BorrowedFd};

use cluster_folder::clients::KeyFiles;
use relay::Network;

use crate::any;
use crate::traits::User;

impl KeyFiles for User {
    fn key_file(&self, _: &str) -> Option<&[u8]> {
        any()
    }
}

impl AsFd for User {
    fn as_fd(&self) -> BorrowedFd<'_> {
        any()
    }
}

impl Network for User {
    fn accept(&self) -> io::Result<(TcpStream, IpAddr)> {
        any()
    }

    fn dial(&self, _: u16) -> io::Result<TcpStream> {
        any()
    }
}
