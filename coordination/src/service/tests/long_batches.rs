//! The batches that etcd's transactions need (U22), with their canaries.

use super::*;

fn nested(depth: usize) -> Batch {
    (1..depth).fold(then(Put::new(key!["inner"], "")), |batch, _| then(batch))
}

/// A batch of exactly so many steps, whose operations all run.
fn with_steps(steps: usize, operation: impl Fn(i64) -> Operation) -> Batch {
    let numbers = Vec::from_iter(0..steps as i64);
    let part = |numbers: &[i64]| {
        // The first number stands for the nested batch itself.
        let then = numbers[1..].iter().map(|number| operation(*number)).collect();
        Operation::Batch(Batch { then, ..Batch::default() })
    };
    Batch { then: numbers.chunks(WIDE_OPERATIONS).map(part).collect(), ..Batch::default() }
}

fn puts(steps: usize) -> Batch {
    with_steps(steps, |number| Put::new(key![number], "").into())
}

fn unchanged() -> Test {
    Test::new(Range::ALL, Compare::Less, Subject::Changed(Revision::MAX))
}

fn too_large(what: Measure, most: usize) -> Result<Answer, Error> {
    Err(Error::TooLarge(what, most as u64))
}

/// A space with more entries than a test may examine at level 4.
fn filled(level: u32) -> Server {
    let mut server = Server::at_level(level);
    for first in [0, 4000, 8000] {
        let put = |number: i64| Put::new(key![number], "").into();
        let then = (first..first + 4000).map(put).collect();
        server.run(Batch { then, ..Batch::default() }).answer.unwrap();
    }
    server
}

#[test]
fn u22_level_4_keeps_its_limits() {
    let mut server = filled(4);
    assert_eq!(server.run(nested(MAX_DEPTH + 1)).answer, too_large(Measure::Depth, MAX_DEPTH));
    assert_eq!(server.run(nested(MAX_DEPTH + 2)).answer, Err(Mistake::Encoding.into()));
    assert_eq!(server.run(puts(MAX_STEPS + 1)).answer, too_large(Measure::Steps, MAX_STEPS));
    let compared = server.run(Batch::default().when(unchanged()));
    assert_eq!(compared.answer, too_large(Measure::Examined, EXAMINED_PER_READ));
}

#[test]
fn u22_a_batch_is_accepted_up_to_the_long_limits() {
    let mut server = Server::at_level(5);
    let too_deep = server.run(nested(LONG_BATCH_DEPTH + 1));
    assert_eq!(too_deep.answer, too_large(Measure::Depth, LONG_BATCH_DEPTH));
    let too_long = server.run(puts(LONG_BATCH_STEPS + 1));
    assert_eq!(too_long.answer, too_large(Measure::Steps, LONG_BATCH_STEPS));
    server.run(nested(LONG_BATCH_DEPTH)).answer.unwrap();
    server.run(puts(LONG_BATCH_STEPS)).answer.unwrap();
    server.restart();
    assert!(server.has_any(key!["inner"]) && server.has_any(key![LONG_BATCH_STEPS as i64 - 1]));
}

/// A guest's stack has 8 MiB behind either wall.
#[test]
fn u22_the_deepest_batch_needs_little_stack() {
    let run = || {
        let mut server = Server::at_level(5);
        server.put(1, 2 * SMALL_REPLY_BYTES);
        let innermost = then(take(key![1]));
        let deepest = (1..LONG_BATCH_DEPTH).fold(innermost, |batch, _| then(batch));
        let answer = server.run(deepest).answer;
        let count = server.order;
        server.restart();
        assert!(answer.is_ok() && server.recall(0, count).unwrap().1 == answer);
    };
    std::thread::Builder::new().stack_size(512 << 10).spawn(run).unwrap().join().unwrap();
}

#[test]
fn u22_a_test_may_use_the_whole_request_and_the_estimate_counts_it() {
    catches(&[ShortEstimate], || {
        let mut server = filled(5);
        let request = in_space(SpaceRequest::Batch(Batch::default().when(unchanged())));
        let estimate = server.service.work_of(ClientId(0), &request);
        assert_eq!(estimate, 12_000 * BYTES_PER_EXAMINED as u64);
        assert!(matches!(server.execute(0, &request).answer, Ok(Answer::Batch(it)) if it.passed));
        let tests = vec![unchanged(); EXAMINED_PER_REQUEST / 12_000 + 1];
        let too_many = server.run(Batch { tests, ..Batch::default() });
        assert_eq!(too_many.answer, too_large(Measure::Examined, EXAMINED_PER_REQUEST));
    });
}

#[test]
fn u22_late_operations_are_paid_from_the_same_work() {
    catches(&[FreeLateOperations], || {
        let mut server = filled(5);
        let tests = vec![unchanged(); EXAMINED_PER_REQUEST / 12_000];
        let both = server.run(Batch { tests, ..puts(2 * MAX_STEPS) });
        assert_eq!(both.answer, too_large(Measure::Examined, EXAMINED_PER_REQUEST));
    });
}

#[test]
fn u22_queries_keep_their_limits() {
    catches(&[LongQueries], || {
        let server = filled(5);
        let is_answered = |batch| server.query(0, &in_space(SpaceRequest::Batch(batch))).is_some();
        let reads = |steps| with_steps(steps, |_| Get::new(key!["none"]).into());
        assert!(is_answered(reads(MAX_STEPS)));
        assert!(!is_answered(reads(MAX_STEPS + 1)));
        assert!(!is_answered(Batch::default().when(unchanged())));
    });
}

#[test]
fn u22_waits_keep_their_limits() {
    catches(&[LongTestsInWaits], || {
        let mut server = filled(5);
        server.lease(1, 1000);
        let too_deep = server.ask(wait(1, 1, nested(MAX_DEPTH + 1)));
        assert_eq!(too_deep.answer, too_large(Measure::Depth, MAX_DEPTH));
        let refused = too_large(Measure::Examined, EXAMINED_PER_READ);
        assert_eq!(server.ask(wait(2, 1, Batch::default().when(unchanged()))).answer, refused);
        let inner = server.ask(wait(3, 1, then(Batch::default().when(unchanged()))));
        assert!(format!("{:?}", inner.answer).contains("TooLarge(Examined, 10000)"), "{inner:?}");
    });
}
