//! A replicated ledger with accounts: the example of docs/tasks/clients.md.
//!
//!     cargo build --example ledger
//!     difato cluster init DIR --guest target/debug/examples/ledger
//!     difato cluster up DIR &
//!     difato send --dir DIR --client 0 --replies 'deposit ann 100' 'pay ann bob 30' 'balance bob'

use std::collections::BTreeMap;

use client::application::{Application, Bytes, Delivered, Malformed};
// With the feature `guest` of `client`, this is also `client::application::launch_sandboxed`.
use guest_replica::program::launch_sandboxed;

/// These two limits bound the state, so that no client can fill a server's memory.
const MAX_ACCOUNTS: usize = 4096;
const MAX_NAME_BYTES: usize = 32;

/// A `BTreeMap` has the same order on all servers. A `HashMap` would not.
#[derive(Default)]
struct Ledger {
    accounts: BTreeMap<String, u64>,
}

impl Ledger {
    fn balance(&self, name: &str) -> u64 {
        self.accounts.get(name).copied().unwrap_or(0)
    }

    fn deposit(&mut self, name: &str, amount: u64) -> Result<(), &'static str> {
        if name.len() > MAX_NAME_BYTES {
            return Err("the name is too long");
        }
        if self.accounts.len() >= MAX_ACCOUNTS && !self.accounts.contains_key(name) {
            return Err("there are too many accounts");
        }
        let balance = self.balance(name).checked_add(amount).ok_or("the account is full")?;
        self.accounts.insert(name.to_owned(), balance);
        Ok(())
    }

    fn pay(&mut self, from: &str, to: &str, amount: u64) -> Result<(), &'static str> {
        if from == to || !self.accounts.contains_key(from) {
            return Err("the payer must be another, existing account");
        }
        let left = self.balance(from).checked_sub(amount).ok_or("not enough money")?;
        self.deposit(to, amount)?;
        self.accounts.insert(from.to_owned(), left);
        Ok(())
    }

    /// A client may send any bytes. A panic here would stop every server.
    fn answer(&mut self, request: &[u8]) -> Result<String, &'static str> {
        let text = str::from_utf8(request).map_err(|_| "expected text")?;
        let number = |word: &str| word.parse().map_err(|_| "expected a whole amount");
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            ["deposit", name, amount] => self.deposit(name, number(amount)?)?,
            ["pay", from, to, amount] => self.pay(from, to, number(amount)?)?,
            ["balance", name] => return Ok(self.balance(name).to_string()),
            _ => return Err("expected deposit NAME AMOUNT, pay FROM TO AMOUNT or balance NAME"),
        }
        Ok("done".to_owned())
    }
}

impl Application for Ledger {
    fn application_name(&self) -> &str {
        "ledger"
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.answer(message.payload).unwrap_or_else(|why| format!("error: {why}")).into_bytes()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        let lines = self.accounts.iter().map(|(name, balance)| format!("{name} {balance}\n"));
        vec![lines.collect::<String>().into()]
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        let [chunk] = chunks else { return Err(Malformed) };
        let mut accounts = BTreeMap::new();
        for line in str::from_utf8(chunk).map_err(|_| Malformed)?.lines() {
            let (name, balance) = line.split_once(' ').ok_or(Malformed)?;
            accounts.insert(name.to_owned(), balance.parse().map_err(|_| Malformed)?);
        }
        self.accounts = accounts;
        Ok(())
    }
}

fn main() -> std::process::ExitCode {
    launch_sandboxed(Ledger::default)
}

#[test]
fn all_servers_would_agree() {
    let requests = ["deposit ann 100", "pay ann bob 30", "pay bob eve 31", "balance bob"];
    client::application::check(Ledger::default, &requests);
}
