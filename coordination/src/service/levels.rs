//! The requests that raise the level and set the capacity (U11).

use super::Service;
use super::capacity::full;
use super::rights::require;
use crate::level::{LEVEL, capacity_for_data};
use crate::limits::{MAX_CAPACITY, MIN_CAPACITY, SEGMENT_BYTES};
use crate::rules::Rules;
use crate::validation::at_most;
use crate::{Action, Error, LevelInfo, Measure, usage};

impl Service {
    /// The first state of a cluster that begins at this level, if this release knows it.
    pub fn at_level(level: u32, capacity: u64) -> Option<Service> {
        let mut service = Service::with_large_limits();
        service.raise_level(level, capacity).ok()?;
        if service.rules.tracks_default_rights {
            service.close_etcd_space();
        }
        Some(service)
    }

    /// As [`LargeRequest::Level`](crate::LargeRequest::Level) does.
    ///
    /// # Errors
    ///
    /// [`Error::TooLarge`] for an unknown level, or a capacity above the highest.
    pub fn raise_level(&mut self, number: u32, capacity: u64) -> Result<(), Error> {
        at_most(number.into(), LEVEL.into(), Measure::Setting)?;
        at_most(capacity, MAX_CAPACITY, Measure::Setting)?;
        if number > self.rules.level {
            self.raise_limits();
            let capacity = self.capacity().unwrap_or(capacity.max(self.least_capacity()));
            self.capacity = Some(capacity);
            self.set_rules(Rules::of_level(number).expect("each level has a row"));
        }
        Ok(())
    }

    pub(super) fn set_rules(&mut self, rules: &'static Rules) {
        self.rules = rules;
        self.store.set_segment_bytes(self.sizes.segment_bytes * rules.segment_factor);
    }

    /// The most bytes of the footprint, from level 1 on.
    pub fn capacity(&self) -> Option<u64> {
        self.capacity
    }

    /// The level, and the use of the capacity.
    pub fn level_info(&self) -> LevelInfo {
        let capacity = self.capacity.unwrap_or(0);
        let now = self.measure();
        LevelInfo { level: self.rules.level, capacity, footprint: now.all(), data_bytes: now.data }
    }

    /// Only the query about the level may ask this. The execution of a request asks for a rule.
    pub(super) fn has_reached(&self, level: u32) -> bool {
        self.rules.level >= level
    }

    fn least_capacity(&self) -> u64 {
        let least = MIN_CAPACITY / SEGMENT_BYTES as u64 * self.sizes.segment_bytes as u64;
        least.max(capacity_for_data(self.measure().data))
    }

    pub(super) fn set_capacity(&mut self, client: u32, capacity: u64) -> Result<(), Error> {
        require(client, client == 0, Action::Configure)?;
        at_most(capacity, MAX_CAPACITY, Measure::Setting)?;
        if capacity < self.least_capacity() && Some(capacity) < self.capacity() {
            return Err(full(capacity));
        }
        if let Some(present) = &mut self.capacity {
            *present = capacity;
        }
        Ok(())
    }

    pub(super) fn level_gauges(&self) -> impl Iterator<Item = (String, u64)> {
        let info = self.level_info();
        let stored = [(usage::STORED_BYTES, self.store.counted_bytes(self.rules))];
        let sizes = [
            (usage::CAPACITY_BYTES, info.capacity),
            (usage::FOOTPRINT_BYTES, info.footprint),
            (usage::DATA_BYTES, info.data_bytes),
        ];
        let all = stored.into_iter().chain(self.rules.gauges()).chain(sizes);
        all.map(|(name, value)| (name.to_owned(), value))
    }
}
