//! The result of an ordered command goes in, and bytes come out. Clients decode them here too.

use super::formats::{
    self, BUNDLE_MARK, COPY_MARK, LEVEL_MARK, MOVE_MARK, PLAIN, PROTECTION_MARK, SCRUB_MARK,
};
use crate::{
    Answer, CopyPage, Error, LevelInfo, LimitsInfo, Mistake, MoveInfo, Protection, Reply, Revision,
    Scrub, codec,
};

/// What follows a reply, because [`Answer`] cannot get a new variant.
pub(crate) enum Appendix {
    /// Only this one has no mark. It never begins with the mark of another.
    Limits(LimitsInfo),
    Level(LevelInfo),
    Protection(Protection),
    Bundle(Vec<BundledResult>),
    Copy(CopyPage),
    Move(MoveInfo),
    Scrub(Scrub),
}

/// The result of a write in a bundle, or `None` if it has not run.
pub(crate) type BundledResult = Option<(Revision, Result<Answer, Error>)>;

/// The result of any ordered command.
pub(crate) struct Response {
    pub(crate) answer: Result<Answer, Error>,
    /// See [`Reply::revision`].
    pub(crate) revision: Revision,
    pub(crate) appendix: Option<Appendix>,
}

impl Response {
    /// A response without a revision or an appendix.
    pub(crate) fn new(answer: Result<Answer, Error>) -> Response {
        Response { answer, revision: 0, appendix: None }
    }

    pub(crate) fn refusal(error: Error) -> Response {
        Response::new(Err(error))
    }

    /// The arguments are the other fields of the [`Reply`].
    pub(crate) fn encode(self, news: u64, next_expiry_us: Option<u64>) -> Vec<u8> {
        let Response { answer, revision, appendix } = self;
        let mut out = Reply { revision, news, next_expiry_us, answer }.encode();
        match appendix {
            Some(Appendix::Limits(info)) => codec::append(&info, &mut out),
            Some(Appendix::Level(info)) => codec::append(&(LEVEL_MARK, info), &mut out),
            Some(Appendix::Protection(info)) => codec::append(&(PROTECTION_MARK, info), &mut out),
            Some(Appendix::Bundle(all)) => codec::append(&(BUNDLE_MARK, all), &mut out),
            Some(Appendix::Copy(page)) => codec::append(&(COPY_MARK, page), &mut out),
            Some(Appendix::Move(info)) => codec::append(&(MOVE_MARK, info), &mut out),
            Some(Appendix::Scrub(so_far)) => codec::append(&(SCRUB_MARK, so_far), &mut out),
            None => {}
        }
        out
    }
}

impl Reply {
    /// Decodes any reply, with the limits that follow the answer to
    /// [`LargeRequest::Limits`](crate::LargeRequest::Limits).
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`].
    pub fn decode_with_limits(bytes: &[u8]) -> Result<(Reply, Option<LimitsInfo>), Error> {
        let plain = formats::decode(PLAIN, bytes).map(|reply| (reply, None));
        let with_limits = || formats::decode(PLAIN, bytes).map(|(all, of)| (all, Some(of)));
        plain.or_else(with_limits).ok_or(Mistake::Encoding.into())
    }

    /// Decodes the reply to [`LargeRequest::Bundle`](crate::LargeRequest::Bundle), and that to each
    /// of its writes. A write without a reply has changed nothing, and must be sent alone.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] for any other reply.
    pub fn decode_with_bundle(bytes: &[u8]) -> Result<(Reply, Vec<Option<Reply>>), Error> {
        let decoded: Option<(Reply, u8, Vec<BundledResult>)> = formats::decode(PLAIN, bytes);
        let Some((whole, BUNDLE_MARK, results)) = decoded else {
            return Err(Mistake::Encoding.into());
        };
        let reply = |(revision, answer)| Reply { revision, answer, ..whole };
        let replies = results.into_iter().map(|result| result.map(reply)).collect();
        Ok((whole, replies))
    }

    /// Decodes the reply to [`ImportStep::Copy`](crate::ImportStep::Copy), if that has succeeded.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] for any other reply.
    pub fn decode_with_copy(bytes: &[u8]) -> Result<(Reply, CopyPage), Error> {
        match formats::decode(PLAIN, bytes) {
            Some((reply, COPY_MARK, page)) => Ok((reply, page)),
            _ => Err(Mistake::Encoding.into()),
        }
    }

    /// Decodes the reply to [`LargeRequest::Move`](crate::LargeRequest::Move) for a space that has
    /// had a move.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] for any other reply.
    pub fn decode_with_move(bytes: &[u8]) -> Result<(Reply, MoveInfo), Error> {
        match formats::decode(PLAIN, bytes) {
            Some((reply, MOVE_MARK, info)) => Ok((reply, info)),
            _ => Err(Mistake::Encoding.into()),
        }
    }

    /// Decodes the reply to [`LargeRequest::Scrub`](crate::LargeRequest::Scrub), if that has
    /// succeeded.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] for any other reply.
    pub fn decode_with_scrub(bytes: &[u8]) -> Result<(Reply, Scrub), Error> {
        match formats::decode(PLAIN, bytes) {
            Some((reply, SCRUB_MARK, so_far)) => Ok((reply, so_far)),
            _ => Err(Mistake::Encoding.into()),
        }
    }

    /// Decodes the reply to a request about the level or the capacity, if that has succeeded.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] for any other reply.
    pub fn decode_with_level(bytes: &[u8]) -> Result<(Reply, LevelInfo), Error> {
        match formats::decode(PLAIN, bytes) {
            Some((reply, LEVEL_MARK, info)) => Ok((reply, info)),
            _ => Err(Mistake::Encoding.into()),
        }
    }

    /// Decodes the reply to [`LargeRequest::Protection`](crate::LargeRequest::Protection) for a
    /// space that is encrypted.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] for any other reply.
    pub fn decode_with_protection(bytes: &[u8]) -> Result<(Reply, Protection), Error> {
        match formats::decode(PLAIN, bytes) {
            Some((reply, PROTECTION_MARK, protection)) => Ok((reply, protection)),
            _ => Err(Mistake::Encoding.into()),
        }
    }
}
