//! Seeded input for the tests of the decoders.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const CASES: u64 = 1000;

pub(crate) struct Samples(ChaCha8Rng);

/// One source for each case. The last line of a failed test's output names the seed.
pub(crate) fn cases() -> impl Iterator<Item = Samples> {
    (0..CASES).inspect(|seed| println!("seed {seed}")).map(ChaCha8Rng::seed_from_u64).map(Samples)
}

impl Samples {
    pub(crate) fn up_to(&mut self, most: usize) -> usize {
        self.0.random_range(0..=most)
    }

    pub(crate) fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.up_to(all.len() - 1)]
    }

    pub(crate) fn integer(&mut self) -> i64 {
        let any = self.0.random();
        self.pick(&[0, 1, -1, i64::MIN, i64::MAX, any])
    }

    pub(crate) fn list<T>(&mut self, most: usize, item: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.up_to(most)).map(|_| item(self)).collect()
    }

    pub(crate) fn bytes(&mut self, most: usize) -> Vec<u8> {
        self.list(most, |it| it.0.random())
    }

    /// Characters that JSON treats specially.
    pub(crate) fn text(&mut self) -> String {
        self.list(8, |it| it.pick(&["\"", "\\", "{", "}", "[", "]", "\n", "\0", "ü", "a"])).concat()
    }

    /// Overwrites, inserts or removes a few bytes, and sometimes cuts off the end.
    pub(crate) fn damage(&mut self, mut bytes: Vec<u8>) -> Vec<u8> {
        for _ in 0..=self.up_to(3) {
            let start = self.up_to(bytes.len());
            let end = bytes.len().min(start + self.pick(&[0, 1, 1, 1, 2, bytes.len()]));
            bytes.splice(start..end, self.bytes(2));
        }
        bytes
    }

    /// Cuts the bytes into pieces that are not empty.
    pub(crate) fn split<'a>(&mut self, mut bytes: &'a [u8]) -> Vec<&'a [u8]> {
        let (most, mut pieces) = (self.pick(&[0, 10, 300]), Vec::new());
        while !bytes.is_empty() {
            pieces.extend(bytes.split_off(..bytes.len().min(1 + self.up_to(most))));
        }
        pieces
    }
}
