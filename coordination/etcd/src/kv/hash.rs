//! `Hash` and `HashKV`: a checksum of all entries at one revision.

use bytes::Bytes;
use futures_util::TryStreamExt;
use prost::Message;

use super::stream::read_chunks;
use crate::context::Context;
use crate::errors::{COMPACTED, Result, require};
use crate::messages::{Empty, HashRequest, HashResponse, RangeRequest};

pub(crate) async fn hash(context: &Context, _: Empty) -> Result<HashResponse> {
    let HashResponse { header, hash, .. } = hash_kv(context, HashRequest { revision: 0 }).await?;
    Ok(HashResponse { header, hash, ..HashResponse::default() })
}

/// Hashes the entries of a revision. The history stays out, because its budget moves by itself.
pub(crate) async fn hash_kv(context: &Context, request: HashRequest) -> Result<HashResponse> {
    require(request.revision >= 0, COMPACTED)?;
    let info = context.info().await?;
    let revision = if request.revision == 0 { info.revision as i64 } else { request.revision };
    let zero = Bytes::from_static(&[0]);
    let all = RangeRequest { key: zero.clone(), range_end: zero, revision, ..Default::default() };
    let mut chunks = read_chunks(context.clone(), all);
    let mut hash = blake3::Hasher::new();
    while let Some(chunk) = chunks.try_next().await? {
        for kv in chunk.kvs {
            hash.update(&kv.encode_length_delimited_to_vec());
        }
    }
    let hash = hash.finalize();
    Ok(HashResponse {
        header: context.front.header(info.revision),
        hash: u32::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index])),
        compact_revision: if info.oldest == 0 { -1 } else { info.oldest as i64 },
        hash_revision: revision,
    })
}
