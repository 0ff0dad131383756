//! The steps of a move, by which `difato etcd take-over` and `hand-back` change a space (O8).

use coordination::{LargeRequest, MoveInfo, MoveStep};

use crate::transport::{Payload, Place};
use crate::{Result, Space};

impl Space {
    /// Sends a step of the move `id`. Returns the latest move afterwards, which shows whether the
    /// step has had effect.
    pub async fn move_step(&self, id: u64, step: MoveStep) -> Result<Option<MoveInfo>> {
        let request = LargeRequest::Move { space: self.name().into(), id, step };
        let replied = self.coordination.call(Payload::large(&request, Place::InTurn)).await?;
        replied.reply.answer?;
        Ok(replied.latest_move.map(|info| *info))
    }
}
