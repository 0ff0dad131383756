//! `test-ledger`: a user's program in many variants, for the tests of named programs (J1 to J10).
//!
//! Tests need many programs with different digests, and one build must give them all. So the
//! program reads its variant from [`MARKER`] in its own data, which a test overwrites in a copy of
//! the file: with `ledgers::variant` in tests/cluster, or with
//!
//!     tests/programs/variant target/debug/examples/test-ledger '2 cannot-restore' COPY
//!
//! A variant is a version from 1 to 99, and perhaps one word. Version `V` charges a fee of `V - 1`
//! for a payment, has its own encoding of snapshots, and restores those of versions 1 to `V`. The
//! file as it is built is the variant `1`.
//!
//! | word | the program |
//! |---|---|
//! | `rebuilt` | only has another digest |
//! | `cannot-restore` | refuses every snapshot |
//! | `other-name` | calls itself `other-ledger`, and not `ledger` |
//! | `hash-order` | writes its accounts in the order of a hash table, which differs by process |
//! | `panics` | panics at the request `panic`; the same version without this word is its fix |
//! | `panics-in-CALL` | panics in `snapshot`, `restore`, `query` or `advance`, once it has an entry |
//! | `fails-later` | restores snapshots, and so passes the test before a seal, but panics at each request |
//! | `unsandboxed` | calls `launch`, and not `launch_sandboxed` |
//!
//! Each reply begins with the version that gave it:
//!
//! | request | reply of version 2 |
//! |---|---|
//! | `deposit ann 100` | `v2 entry 1: deposited 100` |
//! | `pay ann bob 30` | `v2 entry 2: paid 30, fee 1`, or `v2 entry 2: refused` |
//! | `balance ann` | `v2 balance 69` |
//! | `ballast 100` | `v2 ballast 100 MiB, crc 0a1b2c3d`; it adds so many MiB, in chunks of 256 KiB |
//! | `audit` | `v2 audit: 2 entries, crc 4e5f6a7b` |
//! | any other | `v2 error: unknown request` |
//!
//! Deposits and payments are numbered *entries*. `audit` gives the CRC-32 of the lines
//! `REQUEST => REPLY\n` of all entries. A client that computes the same value from the replies that
//! it got knows that no entry was lost, repeated, or executed again with another result.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;
use std::process::ExitCode;

use client::application::{Application, Bytes, Delivered, Malformed, Query};
use guest_replica::program::{launch, launch_sandboxed};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// The variant follows the colon, padded with spaces. These bytes are in the file only once.
static MARKER: [u8; 52] = *b"TEST-LEDGER-VARIANT:1                               ";

const LAST_VERSION: u8 = 99;
const CHUNK_BYTES: usize = 256 << 10;
const CHUNKS_PER_MIB: usize = (1 << 20) / CHUNK_BYTES;
const MAX_BALLAST_MIB: usize = 1024;
/// A new ledger has so many empty accounts, so that two hash tables never have the same order.
const FIRST_ACCOUNTS: usize = 20;

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    CannotRestore,
    OtherName,
    HashOrder,
    Panics,
    PanicsIn(&'static str),
    FailsLater,
    Unsandboxed,
}

#[derive(Clone, Copy)]
struct Variant {
    version: u8,
    fault: Option<Fault>,
}

impl Variant {
    fn of_this_file() -> Variant {
        // Without `black_box`, the compiler would use the value that it saw.
        let marker = str::from_utf8(black_box(&MARKER)).expect("the marker is text");
        let mut words =
            marker.split_once(':').expect("the marker has a colon").1.split_whitespace();
        let version = words.next().and_then(|word| word.parse().ok()).expect("a version");
        assert!((1..=LAST_VERSION).contains(&version), "there is no version {version}");
        let fault = match words.next() {
            None | Some("rebuilt") => None,
            Some("cannot-restore") => Some(Fault::CannotRestore),
            Some("other-name") => Some(Fault::OtherName),
            Some("hash-order") => Some(Fault::HashOrder),
            Some("panics") => Some(Fault::Panics),
            Some("panics-in-snapshot") => Some(Fault::PanicsIn("snapshot")),
            Some("panics-in-restore") => Some(Fault::PanicsIn("restore")),
            Some("panics-in-query") => Some(Fault::PanicsIn("query")),
            Some("panics-in-advance") => Some(Fault::PanicsIn("advance")),
            Some("fails-later") => Some(Fault::FailsLater),
            Some("unsandboxed") => Some(Fault::Unsandboxed),
            Some(word) => panic!("there is no variant {word}"),
        };
        Variant { version, fault }
    }

    fn has(self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }
}

#[derive(Default)]
struct Books {
    accounts: BTreeMap<String, u64>,
    entries: u64,
    /// The CRC-32 of all entries with their replies.
    crc: u32,
}

impl Books {
    fn balance(&self, name: &str) -> u64 {
        self.accounts.get(name).copied().unwrap_or(0)
    }

    fn deposit(&mut self, name: &str, amount: u64) -> Option<String> {
        let balance = self.balance(name).checked_add(amount)?;
        self.accounts.insert(name.to_owned(), balance);
        Some(format!("deposited {amount}"))
    }

    fn pay(&mut self, from: &str, to: &str, amount: u64, fee: u64) -> Option<String> {
        if from == to {
            return None;
        }
        let left = self.balance(from).checked_sub(amount.checked_add(fee)?)?;
        self.deposit(to, amount)?;
        self.accounts.insert(from.to_owned(), left);
        Some(format!("paid {amount}, fee {fee}"))
    }

    fn parse(text: &str) -> Option<Books> {
        let mut lines = text.lines();
        let (entries, crc) = lines.next()?.split_once(' ')?;
        let mut accounts = BTreeMap::new();
        for line in lines {
            let (name, balance) = line.split_once(' ')?;
            accounts.insert(name.to_owned(), balance.parse().ok()?);
        }
        Some(Books { accounts, entries: entries.parse().ok()?, crc: crc.parse().ok()? })
    }
}

/// Encodes the books as `version` does, or decodes them again. No two versions agree on any byte.
fn recode(bytes: &[u8], version: u8) -> Vec<u8> {
    bytes.iter().map(|byte| byte ^ (version - 1)).collect()
}

struct Ledger {
    variant: Variant,
    books: Books,
    ballast: Vec<Bytes>,
    /// The order of the variant `hash-order`.
    hasher: RandomState,
}

impl Ledger {
    fn new(variant: Variant) -> Ledger {
        let accounts = (0..FIRST_ACCOUNTS).map(|number| (format!("reserve-{number}"), 0)).collect();
        let books = Books { accounts, ..Books::default() };
        Ledger { variant, books, ballast: Vec::new(), hasher: RandomState::new() }
    }

    fn panic_if_asked(&self, call: &'static str) {
        let is_asked = self.variant.has(Fault::PanicsIn(call)) && self.books.entries > 0;
        assert!(!is_asked, "the ledger was asked to panic in `{call}`");
    }

    /// The chunks are random, so that nothing on their way can compress or share them.
    fn add_ballast(&mut self, mib: usize) -> Option<String> {
        let total_mib = (self.ballast.len() / CHUNKS_PER_MIB).checked_add(mib)?;
        if total_mib > MAX_BALLAST_MIB {
            return None;
        }
        for number in self.ballast.len()..total_mib * CHUNKS_PER_MIB {
            let mut chunk = vec![0; CHUNK_BYTES];
            ChaCha8Rng::seed_from_u64(number as u64).fill_bytes(&mut chunk);
            self.ballast.push(chunk.into());
        }
        let mut crc = crc32fast::Hasher::new();
        for chunk in &self.ballast {
            crc.update(chunk);
        }
        Some(format!("ballast {total_mib} MiB, crc {:08x}", crc.finalize()))
    }

    /// Makes `request` the next entry, and returns its reply.
    fn enter(&mut self, request: &str, result: Option<String>) -> String {
        self.books.entries += 1;
        let result = result.as_deref().unwrap_or("refused");
        let reply = format!("v{} entry {}: {result}", self.variant.version, self.books.entries);
        let mut crc = crc32fast::Hasher::new_with_initial(self.books.crc);
        crc.update(format!("{request} => {reply}\n").as_bytes());
        self.books.crc = crc.finalize();
        reply
    }

    fn answer(&mut self, request: &str) -> Option<String> {
        let version = self.variant.version;
        let text = match request.split_whitespace().collect::<Vec<_>>()[..] {
            ["deposit", name, amount] => {
                let result = self.books.deposit(name, amount.parse().ok()?);
                return Some(self.enter(request, result));
            }
            ["pay", from, to, amount] => {
                let result = self.books.pay(from, to, amount.parse().ok()?, (version - 1).into());
                return Some(self.enter(request, result));
            }
            ["balance", name] => format!("balance {}", self.books.balance(name)),
            ["ballast", mib] => self.add_ballast(mib.parse().ok()?)?,
            ["audit"] => {
                format!("audit: {} entries, crc {:08x}", self.books.entries, self.books.crc)
            }
            ["panic"] if self.variant.has(Fault::Panics) => panic!("the ledger was asked to panic"),
            _ => return None,
        };
        Some(format!("v{version} {text}"))
    }
}

impl Application for Ledger {
    fn application_name(&self) -> &str {
        if self.variant.has(Fault::OtherName) { "other-ledger" } else { "ledger" }
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        assert!(!self.variant.has(Fault::FailsLater), "this ledger fails at each request");
        let reply = str::from_utf8(message.payload).ok().and_then(|request| self.answer(request));
        let version = self.variant.version;
        reply.unwrap_or_else(|| format!("v{version} error: unknown request")).into_bytes()
    }

    fn query(&self, _: &Query<'_>) -> Option<Vec<u8>> {
        self.panic_if_asked("query");
        None
    }

    fn advance(&mut self, _: u64) {
        self.panic_if_asked("advance");
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        self.panic_if_asked("snapshot");
        let mut accounts: Vec<_> = self.books.accounts.iter().collect();
        if self.variant.has(Fault::HashOrder) {
            accounts.sort_by_key(|(name, _)| self.hasher.hash_one(name));
        }
        let mut text = format!("{} {}\n", self.books.entries, self.books.crc);
        text.extend(accounts.iter().map(|(name, balance)| format!("{name} {balance}\n")));
        let mut books = vec![self.variant.version];
        books.extend(recode(text.as_bytes(), self.variant.version));
        let mut chunks = vec![books.into()];
        chunks.extend_from_slice(&self.ballast);
        chunks
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        let (books, ballast) = chunks.split_first().ok_or(Malformed)?;
        let (&version, books) = books.split_first().ok_or(Malformed)?;
        if self.variant.has(Fault::CannotRestore) || !(1..=self.variant.version).contains(&version)
        {
            return Err(Malformed);
        }
        let text = String::from_utf8(recode(books, version)).map_err(|_| Malformed)?;
        self.books = Books::parse(&text).ok_or(Malformed)?;
        self.ballast = ballast.to_vec();
        self.panic_if_asked("restore");
        Ok(())
    }
}

fn main() -> ExitCode {
    let variant = Variant::of_this_file();
    let new_ledger = move || Ledger::new(variant);
    if variant.has(Fault::Unsandboxed) { launch(new_ledger) } else { launch_sandboxed(new_ledger) }
}
