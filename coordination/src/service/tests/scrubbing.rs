//! S16: a scrub leaves no byte of a value that a conversion has replaced.

use super::*;

const OLD: &[u8] = b"old plaintext";

fn old_value(bytes: usize) -> Vec<u8> {
    OLD.iter().copied().cycle().take(bytes).collect()
}

impl Server {
    fn holds_old_value(&mut self) -> bool {
        self.service.snapshot().concat().windows(OLD.len()).any(|bytes| bytes == OLD)
    }

    /// Takes the space `default` through a conversion, in which every value becomes zeros.
    fn encrypt(&mut self) {
        let mut index = 0;
        let mut import = |step| {
            let request = LargeRequest::Import { space: DEFAULT_SPACE.into(), run: 1, index, step };
            index += 1;
            self.execute_raw(0, &request.encode())
        };
        let begun = import(ImportStep::BeginConversion(KeyId { counter: 1, digest: [7; 16] }));
        Reply::decode(&begun).unwrap().answer.unwrap();
        let mut page = CopyPage::default();
        while page.stage != CopyStage::Switched {
            let zeros = |old: &StoredValue| {
                (old.item, Bytes::from(vec![0; old.value.len() + ENCRYPTION_BYTES]))
            };
            let values = page.entries.iter().map(zeros).collect();
            let goal =
                if page.stage == CopyStage::Held { CopyStage::Switched } else { CopyStage::Held };
            let step = CopyStep { values, from: page.next, goal };
            page = Reply::decode_with_copy(&import(ImportStep::Copy(step))).unwrap().1;
        }
    }

    /// Scrubs until the scrub ends, or waits for a client. The server restarts after each step.
    fn scrub(&mut self) -> Scrub {
        let mut so_far = Scrub::Freeing;
        loop {
            let reply = self.execute_raw(0, &LargeRequest::Scrub(so_far).encode());
            so_far = Reply::decode_with_scrub(&reply).unwrap().1;
            self.service.check_invariants();
            self.restart();
            match so_far {
                Scrub::Freeing => self.service.advance(1),
                Scrub::Rewriting { .. } => {}
                Scrub::AwaitsClient(_) | Scrub::Done => return so_far,
            }
        }
    }
}

#[test]
fn s16_old_values_leave_segments_that_another_space_keeps_alive() {
    catches(&[ScrubsBeforeFreeing], || {
        let mut s = Server::at_level(6);
        let in_other = |operation: Operation| {
            Request::Space(ETCD_SPACE.into(), SpaceRequest::Batch(then(operation))).encode()
        };
        for key in 0..700 {
            s.run(then(Put::new(key![key % 500], old_value(50)))).answer.unwrap();
            let large = Put::new(key![key], vec![1; 8000]);
            s.execute(0, &in_other(large.into())).answer.unwrap();
        }
        assert!(s.service.store.count_sealed() > SCRUBBED_PER_REQUEST as u64);
        s.encrypt();
        assert_eq!(s.scrub(), Scrub::Done);
        assert!(!s.holds_old_value());
        let spaces = s.service.spaces.all().map(|space| space.entries.len());
        assert_eq!(spaces.collect::<Vec<_>>(), [700, 500]);
    });
}

#[test]
fn s16_a_scrub_waits_for_an_old_grant_and_drops_its_receipt() {
    catches(&[ScrubsPastGrants, ScrubKeepsReceipts], || {
        let mut s = Server::at_level(6);
        s.lease(1, MAX_TTL_MS);
        s.ask(wait(1, 1, then(take(key![1])).when(Test::exists(key![1]))));
        s.run(then(Put::new(key![1], old_value(5000)))).answer.unwrap();
        s.encrypt();
        assert_eq!(s.scrub(), Scrub::AwaitsClient(0));
        let ticket = Ticket { run: 1, number: 1 };
        s.execute(0, &Request::Cancel { ticket, give_back: false }.encode()).answer.unwrap();
        assert_eq!(s.scrub(), Scrub::Done);
        assert!(!s.holds_old_value());
    });
}

#[test]
fn s16_only_client_0_scrubs_and_only_at_level_6() {
    let request = |so_far| LargeRequest::Scrub(so_far).encode();
    let too_early = Server::at_level(5).execute(0, &request(Scrub::Freeing));
    assert_eq!(too_early.answer, Err(Mistake::Encoding.into()));
    let mut s = Server::at_level(6);
    assert!(matches!(s.execute(1, &request(Scrub::Freeing)).answer, Err(Error::Denied { .. })));
    let backwards = s.execute_raw(0, &request(Scrub::Rewriting { from: u64::MAX, until: 0 }));
    assert_eq!(Reply::decode_with_scrub(&backwards).unwrap().1, Scrub::Done);
}
