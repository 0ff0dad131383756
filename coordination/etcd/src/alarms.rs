//! The alarm `NOSPACE`. The use of the space and of the service goes in, and whether one of them is
//! full comes out.
//!
//! A space refuses large writes before its last byte is used. So it counts as full once the largest
//! request may not fit. That follows from its use alone, and is the same at every front end.
//!
//! The service does not tell how much of its share a client uses. So a front end learns of a full
//! share only from a refusal, and remembers that until there is room again.

use std::sync::Mutex;

use coordination_client::admin::{LevelInfo, SpaceInfo};
use coordination_client::failure::Capacity;
use coordination_client::limits::{ENTRY_COST_BYTES, MAX_STEPS, data_limit};

use crate::limits::{FULL_PART, MAX_REQUEST_BYTES};
use crate::locked;
use crate::refusals::Limit;

#[derive(Default)]
pub(crate) struct Alarms {
    /// Set while the share is full: its [`room`] at which the alarm ends.
    share: Mutex<Option<i128>>,
}

/// The room below which `limit` counts as full.
fn margin(limit: u64) -> i128 {
    let largest = MAX_REQUEST_BYTES as u64 + MAX_STEPS as u64 * ENTRY_COST_BYTES;
    largest.min(limit / FULL_PART).max(1).into()
}

/// For a share, this is too low by what other clients use.
fn room(info: &SpaceInfo, limit: u64) -> i128 {
    i128::from(limit) - i128::from(info.used_bytes)
}

/// The bytes of data that the service still takes.
pub(crate) fn service_room(level: &LevelInfo) -> u64 {
    data_limit(level.capacity).saturating_sub(level.data_bytes)
}

/// The limit of the space or of the service, if one is reached.
pub(crate) fn reached_limit(info: &SpaceInfo, level: LevelInfo) -> Option<Limit> {
    let is_service_full = i128::from(service_room(&level)) < margin(level.capacity);
    let of_space = is_space_full(info).then_some(Limit::Full(Capacity::Space, info.options.bytes));
    of_space.or(is_service_full.then_some(Limit::Full(Capacity::Service, level.capacity)))
}

fn is_space_full(info: &SpaceInfo) -> bool {
    !info.options.drop_oldest && room(info, info.options.bytes) < margin(info.options.bytes)
}

impl Alarms {
    /// Whether the alarm is on.
    pub(crate) fn no_space(&self, info: &SpaceInfo, level: LevelInfo) -> bool {
        let share = &mut *locked(&self.share);
        share.take_if(|enough| room(info, info.options.share()) >= *enough);
        share.is_some() || reached_limit(info, level).is_some()
    }

    /// Takes note that the share has just refused a write.
    pub(crate) fn raise_for_share(&self, info: &SpaceInfo) {
        let share = info.options.share();
        *locked(&self.share) = Some(room(info, share).min(0) + margin(share));
    }

    pub(crate) fn disarm(&self) {
        *locked(&self.share) = None;
    }
}
