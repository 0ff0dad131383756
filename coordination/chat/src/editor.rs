//! The terminal. Typed lines come out, and output goes above the line that is being typed.
//!
//! This module reads and draws, because rustyline's own loop leaves quickly typed keys in its
//! buffer while it waits for output. The terminal keeps its scrollback.

mod line;

use std::io::{self, Write};

use anyhow::Result;
use crossterm::cursor::{MoveTo, MoveToColumn, MoveUp};
use crossterm::event::{self, Event, KeyCode, KeyModifiers};
use crossterm::style::Print;
use crossterm::terminal::{self, Clear, ClearType};
use crossterm::{execute, queue};
use tokio::sync::mpsc;
use unicode_segmentation::UnicodeSegmentation;
use unicode_width::UnicodeWidthStr;

use self::line::Line;
use crate::limits::{EDITOR_ROWS, QUEUED};
use crate::session::too_long;
use crate::text;

pub(crate) struct Editor {
    events: mpsc::Receiver<Event>,
    line: Line,
    prompt: String,
    /// What goes above the line when it is next drawn.
    output: String,
    /// Columns and rows.
    size: (usize, usize),
    /// On the screen: the widths of the line's rows above the cursor, and the cursor's column.
    drawn: (Vec<usize>, usize),
}

impl Editor {
    pub(crate) fn open() -> io::Result<Editor> {
        terminal::enable_raw_mode()?;
        execute!(io::stdout(), event::EnableBracketedPaste)?;
        let (out, events) = mpsc::channel(QUEUED);
        std::thread::spawn(move || {
            while event::read().is_ok_and(|event| out.blocking_send(event).is_ok()) {}
        });
        let (prompt, output, drawn) = (String::new(), String::new(), (Vec::new(), 0));
        Ok(Editor { events, line: Line::new(), prompt, output, size: size(), drawn })
    }

    /// The columns that a row may use. Terminals differ in how they treat the last one.
    pub(crate) fn columns(&self) -> usize {
        self.size.0 - 1
    }

    /// Adds a row of output. It must be safe for a terminal.
    pub(crate) fn print(&mut self, row: &str) {
        self.output.extend([row, "\r\n"]);
    }

    pub(crate) fn flush(&mut self, prompt: String) -> io::Result<()> {
        let has_changed = prompt != self.prompt || !self.output.is_empty();
        self.prompt = prompt;
        if has_changed { self.draw() } else { Ok(()) }
    }

    /// The next line, or `None` at the end. Dropping the future loses nothing.
    pub(crate) async fn line(&mut self) -> Option<Result<String>> {
        const CTRL: KeyModifiers = KeyModifiers::CONTROL;
        loop {
            let (is_empty, mut result) = (self.line.buffer.is_empty(), None);
            match self.events.recv().await? {
                Event::Paste(pasted) => {
                    let fits = self.line.insert(&text::line_feeds(&pasted));
                    result = (!fits).then(|| Err(too_long()));
                }
                Event::Key(key) => match (key.modifiers, key.code) {
                    (KeyModifiers::NONE, KeyCode::Enter) | (CTRL, KeyCode::Char('j')) => {
                        result = Some(Ok(self.line.take()));
                    }
                    (CTRL, KeyCode::Char('d')) if is_empty => return None,
                    (CTRL, KeyCode::Char('c')) => {
                        result = self.line.take().is_empty().then(|| Ok("/cancel".to_owned()));
                    }
                    (CTRL, KeyCode::Char('l')) => {
                        self.output = format!("{}{}", Clear(ClearType::All), MoveTo(0, 0));
                    }
                    _ => _ = self.line.edit(key),
                },
                _ => {}
            }
            if self.events.is_empty() || result.is_some() {
                self.draw().ok()?;
            }
            if result.is_some() {
                return result;
            }
        }
    }

    fn draw(&mut self) -> io::Result<()> {
        self.size = size();
        let (mut out, columns) = (Vec::<u8>::new(), self.size.0);
        // A terminal that became narrower has wrapped the rows again.
        let above: usize = self.drawn.0.iter().map(|width| width.div_ceil(columns).max(1)).sum();
        move_up(&mut out, above + self.drawn.1 / columns)?;
        // If all of the screen were cleared, tmux would copy it into the scrollback.
        queue!(out, MoveToColumn(1), Clear(ClearType::FromCursorDown))?;
        queue!(out, MoveToColumn(0), Clear(ClearType::UntilNewLine))?;

        let height = EDITOR_ROWS.min(self.size.1 / 2);
        let (rows, (row, column)) = self.layout(height);
        let first = (row + 1).saturating_sub(height);
        let rows = &rows[first..rows.len().min(first + height)];
        queue!(out, Print(std::mem::take(&mut self.output)), Print(rows.join("\r\n")))?;
        move_up(&mut out, rows.len() - 1 - (row - first))?;
        queue!(out, MoveToColumn(column as u16))?;
        self.drawn = (rows[..row - first].iter().map(|row| row.width()).collect(), column);
        io::stdout().write_all(&out)?;
        io::stdout().flush()
    }

    /// The line's rows, up to `height` after the cursor, and the cursor's row and column.
    fn layout(&self, height: usize) -> (Vec<String>, (usize, usize)) {
        let (before, after) = self.line.buffer.as_str().split_at(self.line.buffer.pos());
        let (mut rows, mut row) = (Vec::new(), String::new());
        let (mut used, mut cursor) = (0, (0, 0));
        for (is_after, part) in [(false, self.prompt.as_str()), (false, before), (true, after)] {
            cursor = (rows.len(), row.width());
            for piece in text::visible(part).replace('\t', "    ").graphemes(true) {
                if is_after && rows.len() > cursor.0 + height {
                    break;
                }
                let width = text::width(piece);
                if piece == "\n" || used + width > self.columns() {
                    rows.push(std::mem::take(&mut row));
                    used = 0;
                }
                if piece != "\n" {
                    row.push_str(piece);
                    used += width;
                }
            }
        }
        rows.push(row);
        (rows, cursor)
    }
}

impl Drop for Editor {
    fn drop(&mut self) {
        let unfinished = self.line.take();
        if !unfinished.is_empty() {
            let rows = text::wrap(&format!("-- not sent: {unfinished}"), self.columns(), "");
            self.print(&rows.join("\r\n"));
        }
        // The terminal may be gone.
        let _ = self.flush(String::new());
        let _ = execute!(io::stdout(), event::DisableBracketedPaste);
        let _ = terminal::disable_raw_mode();
    }
}

fn size() -> (usize, usize) {
    let known = terminal::window_size().ok().filter(|size| size.columns > 2 && size.rows > 1);
    known.map_or((80, 24), |size| (size.columns.into(), size.rows.into()))
}

/// A terminal takes 0 rows for 1.
fn move_up(out: &mut Vec<u8>, rows: usize) -> io::Result<()> {
    if rows > 0 { queue!(out, MoveUp(rows as u16)) } else { Ok(()) }
}
