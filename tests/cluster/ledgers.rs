//! The variants of the program `test-ledger` for other tests, and tests of both ledgers themselves.
//! The header of tests/programs/ledger.rs lists the variants and the requests.

use std::fmt::Write;
use std::path::{Path, PathBuf};

use testing::processes::clients::Caller;
use testing::processes::command::CommandLine;
use testing::processes::path;

use crate::test_program;

/// Writes the variant `name` of `test-ledger`, such as `2` or `1 hash-order`, into `folder`.
pub(crate) fn variant(folder: &Path, name: &str) -> PathBuf {
    let copy = folder.join(format!("ledger-{}", name.replace(' ', "-")));
    // Another process writes the copy. A child that another test forks could inherit our open
    // file, and Linux refuses to execute a file that is open for writing.
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/programs/variant");
    CommandLine::new(script, [path(&test_program("test-ledger")), name, path(&copy)]).run().done();
    copy
}

/// The deposits and payments that `test-ledger` has answered, with their replies.
#[derive(Default)]
pub(crate) struct Journal {
    lines: String,
}

impl Journal {
    /// Sends a deposit or a payment, and notes and returns its reply.
    pub(crate) fn enter(&mut self, caller: &Caller, request: &str) -> String {
        let reply = ask(caller, request);
        writeln!(self.lines, "{request} => {reply}").unwrap();
        reply
    }

    /// Asserts that the ledger has exactly these entries, each with the reply that it got then.
    #[track_caller]
    pub(crate) fn assert_is_true(&self, caller: &Caller) {
        let (entries, crc) = (self.lines.lines().count(), crc32fast::hash(self.lines.as_bytes()));
        let (audit, expected) =
            (ask(caller, "audit"), format!(": {entries} entries, crc {crc:08x}"));
        assert!(audit.ends_with(&expected), "{audit:?} is not the audit of:\n{}", self.lines);
    }
}

/// Sends a request, and returns the reply as text.
pub(crate) fn ask(caller: &Caller, request: &str) -> String {
    String::from_utf8(caller.invoke(request).bytes).unwrap()
}

/// Runs the example's own test. Cargo builds an example either as a program or as a test.
#[path = "../../examples/ledger.rs"]
#[expect(dead_code, reason = "nothing calls its `main` here")]
mod example;

mod tests {
    use nix::sys::signal::Signal;
    use testing::processes::command::Running;
    use testing::processes::permit::Permit;
    use testing::processes::{Builder, Folder, until};

    use super::*;
    use crate::{DIFATO, difato};

    /// Runs `program` on a cluster that names none.
    fn up(folder: &Folder, program: &Path, flags: &[&str]) -> Running {
        let command = ["cluster", "up", path(&folder.dir), "--json", "--guest", path(program)];
        let mut up = difato(command).args(flags.iter().copied()).spawn();
        until("the cluster serves", || {
            assert!(!up.has_ended(), "{}", up.stderr());
            up.stdout().contains(r#""event":"serving""#)
        });
        up
    }

    /// Tests of named programs rely on the audit, so it must notice the fault that they prevent.
    #[test]
    fn the_audit_notices_an_entry_that_is_executed_again_under_other_rules() {
        let (_permit, folder) = (Permit::wait(), Builder::new(DIFATO).init());
        let first = up(&folder, &variant(folder.beside(), "1"), &[]);
        let (caller, mut journal) = (Caller::new(&folder, 0), Journal::default());
        assert_eq!(journal.enter(&caller, "deposit ann 100"), "v1 entry 1: deposited 100");
        assert_eq!(journal.enter(&caller, "pay ann bob 100"), "v1 entry 2: paid 100, fee 0");
        assert!(ask(&caller, "ballast 1").starts_with("v1 ballast 1 MiB, crc "));
        journal.assert_is_true(&caller);
        let audit = ask(&caller, "audit");
        first.stop(Signal::SIGINT).done();

        let _second = up(&folder, &variant(folder.beside(), "2"), &["--replay"]);
        assert_eq!(ask(&caller, "balance bob"), "v2 balance 0");
        assert_ne!(ask(&caller, "audit")[2..], audit[2..]);
    }

    #[test]
    fn the_example_keeps_accounts() {
        let (_permit, folder) = (Permit::wait(), Builder::new(DIFATO).init());
        let _up = up(&folder, &test_program("ledger"), &[]);
        let caller = Caller::new(&folder, 0);
        for (request, reply) in [
            ("deposit ann 100", "done"),
            ("pay ann bob 30", "done"),
            ("pay ann bob 71", "error: not enough money"),
            ("pay ann ann 1", "error: the payer must be another, existing account"),
            ("deposit eve 18446744073709551615", "done"),
            ("pay ann eve 1", "error: the account is full"),
            ("pay ann bob -1", "error: expected a whole amount"),
            ("balance ann", "70"),
            ("balance bob", "30"),
        ] {
            assert_eq!(ask(&caller, request), reply, "{request}");
        }
    }
}
