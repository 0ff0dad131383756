//! Compares the servers' answers to one query (Q3, Q8). Their results go in, and a [`Verdict`]
//! comes out.

use bytes::Bytes;
use shared_registers::ids::OrderNumber;

use super::QueryResult;
use crate::canary::{Canary, broken};

/// What one server has said to a query.
#[derive(Clone, Default)]
pub(super) enum Said {
    #[default]
    Nothing,
    /// It has declined, or cannot be asked.
    No,
    Result(QueryResult),
}

impl Said {
    pub(super) fn result(&self) -> Option<&QueryResult> {
        if let Said::Result(result) = self { Some(result) } else { None }
    }
}

pub(super) enum Verdict {
    /// More answers may decide it.
    Open,
    /// The result, and an order number that a correct server had reached with it.
    Accepted(OrderNumber, Bytes),
    Declined,
    /// The answers are too different, or the bytes are missing.
    Failed,
}

/// Q3: decides a query whose result must be current. The client has believed `believed` before.
pub(super) fn current(said: &[Said], believed: OrderNumber) -> Verdict {
    let (n, results) = (said.len(), || said.iter().filter_map(Said::result));
    let needed = match () {
        () if broken(Canary::Q3Quorum) => n / 2 + 1,
        () if broken(Canary::Q3AllButOne) => n - 1,
        () => n,
    };
    if said.iter().filter(|it| matches!(it, Said::No)).count() > n - needed {
        return Verdict::Declined;
    }
    if results().count() < needed {
        return Verdict::Open;
    }
    let Some((lowest, agreed)) = agreed(said) else { return Verdict::Failed };
    let bar = match broken(Canary::Q3Highest) {
        true => results().filter(|it| it.digest == agreed.digest).map(|it| it.order).max(),
        false => None,
    };
    let bar = bar.unwrap_or(lowest);
    let is_behind = |order| order < bar || order == bar && broken(Canary::Q3Ties);
    let is_newest = results().all(|it| it.digest == agreed.digest || is_behind(it.order));
    match &agreed.bytes {
        Some(bytes) if is_newest && results().any(|it| it.order >= believed) => {
            Verdict::Accepted(lowest, bytes.clone())
        }
        _ => Verdict::Failed,
    }
}

/// Q8: decides a query whose result may be of any age.
pub(super) fn any(said: &[Said]) -> Verdict {
    let declined = said.iter().filter(|it| matches!(it, Said::No)).count();
    match agreed(said) {
        Some((lowest, QueryResult { bytes: Some(bytes), .. })) => {
            Verdict::Accepted(lowest, bytes.clone())
        }
        _ if declined > said.len() / 2 => Verdict::Declined,
        _ if said.iter().any(|it| matches!(it, Said::Nothing)) => Verdict::Open,
        _ if declined > 0 => Verdict::Declined,
        _ => Verdict::Failed,
    }
}

/// A result whose digest `f + 1` servers have sent, with its bytes if one of them has sent those.
/// Also the lowest order number of these servers.
fn agreed(said: &[Said]) -> Option<(OrderNumber, &QueryResult)> {
    let results = || said.iter().filter_map(Said::result);
    let like = |digest| results().filter(move |it| it.digest == digest);
    let digest = results().find(|it| like(it.digest).count() > said.len() / 2)?.digest;
    Some((
        like(digest).map(|it| it.order).min()?,
        like(digest).max_by_key(|it| it.bytes.is_some())?,
    ))
}
