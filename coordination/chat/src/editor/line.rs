//! The line that is being typed. Keys go in, and rustyline's buffer and history act on them.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use rustyline::history::{History, MemHistory, SearchDirection};
use rustyline::line_buffer::{ChangeListener, DeleteListener, Direction, LineBuffer};
use rustyline::{At, Word};

use crate::limits::{HISTORY, LINE_BYTES};

/// The text that was last deleted.
#[derive(Default)]
struct Cut(String);

impl DeleteListener for Cut {
    fn delete(&mut self, _: usize, text: &str, _: Direction) {
        text.clone_into(&mut self.0);
    }
}

impl ChangeListener for Cut {
    fn insert_char(&mut self, _: usize, _: char) {}
    fn insert_str(&mut self, _: usize, _: &str) {}
    fn replace(&mut self, _: usize, _: &str, _: &str) {}
}

pub(super) struct Line {
    pub(super) buffer: LineBuffer,
    history: MemHistory,
    /// The line of the history that is shown. After the last one comes the draft.
    recalled: usize,
    draft: String,
    cut: Cut,
}

impl Line {
    pub(super) fn new() -> Line {
        let mut history = MemHistory::new();
        // A history in memory has no errors.
        let _ = history.set_max_len(HISTORY);
        let buffer = LineBuffer::with_capacity(LINE_BYTES);
        Line { buffer, history, recalled: 0, draft: String::new(), cut: Cut::default() }
    }

    /// Empties the line into the history.
    pub(super) fn take(&mut self) -> String {
        let line = self.buffer.as_str().to_owned();
        let _ = self.history.add(&line);
        self.recalled = self.history.len();
        self.buffer.update("", 0, &mut Cut::default());
        line
    }

    /// Returns whether the text fits.
    pub(super) fn insert(&mut self, text: &str) -> bool {
        text.is_empty() || self.buffer.yank(text, 1, &mut self.cut).is_some()
    }

    /// Returns whether the key has had an effect.
    pub(super) fn edit(&mut self, key: KeyEvent) -> bool {
        use KeyCode::{Backspace, Char, Delete, Down, End, Enter, Home, Left, Right, Tab, Up};
        const CTRL: KeyModifiers = KeyModifiers::CONTROL;
        const ALT: KeyModifiers = KeyModifiers::ALT;
        let (buffer, cut) = (&mut self.buffer, &mut self.cut);
        match (key.modifiers.difference(KeyModifiers::SHIFT), key.code) {
            (KeyModifiers::NONE, Char(c)) => self.insert(&c.to_string()),
            (_, Tab) => self.insert("\t"),
            (_, Enter) => self.insert("\n"),
            (CTRL | ALT, Left) | (ALT, Char('b')) => buffer.move_to_prev_word(Word::Emacs, 1),
            (CTRL | ALT, Right) | (ALT, Char('f')) => {
                buffer.move_to_next_word(At::AfterEnd, Word::Emacs, 1)
            }
            (_, Left) | (CTRL, Char('b')) => buffer.move_backward(1),
            (_, Right) | (CTRL, Char('f')) => buffer.move_forward(1),
            (_, Home) | (CTRL, Char('a')) => buffer.move_home(),
            (_, End) | (CTRL, Char('e')) => buffer.move_end(),
            (ALT, Backspace) | (CTRL, Char('w')) => buffer.delete_prev_word(Word::Big, 1, cut),
            (ALT, Char('d')) => buffer.delete_word(At::AfterEnd, Word::Emacs, 1, cut),
            (_, Backspace) | (CTRL, Char('h')) => buffer.backspace(1, &mut Cut::default()),
            (_, Delete) | (CTRL, Char('d')) => buffer.delete(1, &mut Cut::default()).is_some(),
            (CTRL, Char('k')) => buffer.kill_line(cut),
            (CTRL, Char('u')) => buffer.discard_buffer(cut),
            (CTRL, Char('t')) => buffer.transpose_chars(&mut Cut::default()),
            (CTRL, Char('y')) => buffer.yank(&cut.0, 1, &mut Cut::default()).is_some(),
            (_, Up) | (CTRL, Char('p')) => self.recalled > 0 && self.recall(self.recalled - 1),
            (_, Down) | (CTRL, Char('n')) => self.recall(self.recalled + 1),
            _ => false,
        }
    }

    fn recall(&mut self, index: usize) -> bool {
        if index > self.history.len() {
            return false;
        }
        if self.recalled == self.history.len() {
            self.buffer.as_str().clone_into(&mut self.draft);
        }
        let found = self.history.get(index, SearchDirection::Forward).ok().flatten();
        let line = found.as_ref().map_or(self.draft.as_str(), |found| &*found.entry);
        self.buffer.update(line, line.len(), &mut Cut::default());
        self.recalled = index;
        true
    }
}
