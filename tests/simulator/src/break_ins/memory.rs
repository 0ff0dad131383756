//! A register file whose reader sees the writer's stores late, and one at a time. So it finds slots
//! half written, as on a machine where both run at once.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::words::{Words, WordsMut};

struct File {
    written: Vec<u64>,
    visible: Vec<u64>,
    /// The stores that are not visible yet, oldest first.
    pending: Vec<(usize, u64, Ordering)>,
    rng: ChaCha8Rng,
}

impl File {
    /// Makes one store visible. It overtakes no store to the same word, and a release none at all.
    fn show_one(&mut self) {
        let mut at = self.rng.random_range(0..self.pending.len());
        if self.pending[at].2 != Ordering::Relaxed {
            at = 0;
        }
        let word = self.pending[at].0;
        let first = self.pending.iter().position(|store| store.0 == word).unwrap_or(at);
        let first = if self.pending[first].2 == Ordering::Relaxed { first } else { 0 };
        let (word, value, _) = self.pending.remove(first);
        self.visible[word] = value;
    }
}

/// The file as its writer or its reader sees it.
#[derive(Clone)]
pub(super) struct View {
    file: Rc<RefCell<File>>,
    is_writer: bool,
}

impl View {
    /// The writer's and the reader's view of a new file.
    pub(super) fn pair(bytes: u64, rng: ChaCha8Rng) -> [View; 2] {
        let zeros = vec![0; bytes as usize / 8];
        let file = File { written: zeros.clone(), visible: zeros, pending: Vec::new(), rng };
        let file = Rc::new(RefCell::new(file));
        [true, false].map(|is_writer| View { file: file.clone(), is_writer })
    }

    /// Makes any number of the stores visible.
    pub(super) fn show_some(&self) {
        let file = &mut *self.file.borrow_mut();
        let count = file.rng.random_range(0..=2 * file.pending.len()).min(file.pending.len());
        (0..count).for_each(|_| file.show_one());
    }

    /// Makes all stores visible.
    pub(super) fn settle(&self) {
        let File { visible, pending, .. } = &mut *self.file.borrow_mut();
        pending.drain(..).for_each(|(word, value, _)| visible[word] = value);
    }
}

impl Words for View {
    fn len(&self) -> usize {
        self.file.borrow().written.len()
    }

    fn load(&self, index: usize, _: Ordering) -> u64 {
        let file = &mut *self.file.borrow_mut();
        if self.is_writer {
            return file.written[index];
        }
        if !file.pending.is_empty() && file.rng.random_bool(0.1) {
            file.show_one();
        }
        file.visible[index]
    }
}

impl WordsMut for View {
    fn store(&self, index: usize, value: u64, order: Ordering) {
        let file = &mut *self.file.borrow_mut();
        file.written[index] = value;
        file.pending.push((index, value, order));
    }
}
