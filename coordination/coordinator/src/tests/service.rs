//! Runs one change on the real service. The entries before go in, and the entries after come out.
//!
//! Real revisions would tell equal states apart. So outside this module, an entry's `created` is
//! the number of its lease, which is also new in each run.

use coordination::{
    Answer, Batch, DEFAULT_SPACE, Put, Range, Reply, Request, Service, SpaceOptions, SpaceRequest,
    Subject, Who,
};
use protocol::application::{Application, ClientId, Delivered, Micros, OrderId, OrderNumber};

use crate::canary::{Canary, broken};
use crate::{Change, Database, Member, Run, View};

/// Returns `None` if the service refuses the batch.
pub(super) fn execute(before: &View, change: &Change) -> Option<View> {
    let (database, mut service, mut order) = (Database::new("db"), Service::default(), 0);
    let mut ask = |client, request| {
        order += 1;
        let payload = &Request::Space(DEFAULT_SPACE.into(), request).encode();
        let id = OrderId { client: ClientId(client), ..OrderId::default() };
        let request = Delivered { order: OrderNumber(order), id, time: Micros(0), payload };
        Reply::decode(&service.execute(&request)).unwrap()
    };
    let lease = |number| SpaceRequest::Lease { number: Some(number), ttl_ms: 10_000 };
    let mut fill = Batch::default();
    for Member { run, role } in &before.members {
        ask(1, lease(run.lease));
        fill = fill.then(database.put(run, *role));
    }
    if let (Some(current), Some(writer)) = (&before.current, &before.last_writer) {
        fill = fill.then(Put::new(database.current.clone(), current.clone()));
        fill = fill.then(Put::new(database.last_writer.clone(), writer.to_string()));
    }
    let filled = ask(1, SpaceRequest::Batch(fill));
    filled.answer.unwrap();
    if let Change::Join(_, number) | Change::Elect(Run { lease: number, .. }) = change {
        ask(2, lease(*number));
    }
    if broken(Canary::ForbidReads) {
        let options = SpaceOptions { read: Who::NOBODY, ..SpaceOptions::open_to(Who::All) };
        ask(0, SpaceRequest::Change(options));
    }
    let mut batch = database.batch(change);
    for test in &mut batch.tests {
        if let (Range::Key(key), Subject::Created(created)) = (&test.range, &mut test.subject) {
            let mut runs = before.members.iter().map(|member| &member.run);
            let there = runs.any(|run| run.created == *created && database.key(&run.id) == *key);
            *created = if there { filled.revision } else { u64::MAX };
        }
    }
    let Ok(Answer::Batch(outcome)) = ask(2, SpaceRequest::Batch(batch)).answer else { return None };
    let mut after = database.view(&outcome).unwrap();
    for Member { run, .. } in &mut after.members {
        run.created = run.lease as u64;
    }
    Some(after)
}
