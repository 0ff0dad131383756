//! Shows messages and remarks: in a terminal above the line editor, or as plain lines or JSON.

use std::io::{self, IsTerminal, Write};

use anyhow::Result;
use crossterm::style::Stylize;
use serde_json::Value;
use tokio::sync::mpsc;

use crate::editor::Editor;
use crate::message::Message;
use crate::{commands, text, typed};

pub(crate) enum Display {
    Terminal {
        editor: Box<Editor>,
        /// The date of the last message.
        day: String,
    },
    Script {
        lines: mpsc::Receiver<Result<String>>,
        json: bool,
    },
}

impl Display {
    pub(crate) fn open(json: bool) -> Result<Display> {
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        Ok(if io::stdin().is_terminal() && io::stdout().is_terminal() && !json && !is_dumb {
            Display::Terminal { editor: Box::new(Editor::open()?), day: String::new() }
        } else {
            Display::Script { lines: typed::lines(), json }
        })
    }

    pub(crate) fn is_terminal(&self) -> bool {
        matches!(self, Display::Terminal { .. })
    }

    /// The next line of input. Dropping the future loses nothing.
    pub(crate) async fn line(&mut self) -> Option<Result<String>> {
        match self {
            Display::Terminal { editor, .. } => editor.line().await,
            Display::Script { lines, .. } => lines.recv().await,
        }
    }

    /// Shows a message. `kind` is its type in JSON.
    pub(crate) fn message(
        &mut self,
        (kind, topic): (&str, &str),
        message: &Message,
        rings: bool,
    ) -> Result<()> {
        let (time, name, said) = (message.time(), &message.name, &message.body.text);
        let (editor, day) = match self {
            Display::Terminal { editor, day } => (editor, day),
            Display::Script { json, .. } => {
                let said = said.replace('\\', r"\\").replace('\n', r"\n");
                let line = format!("{time} {name}: {said}");
                return commands::print([(line, message.json(kind, topic))], *json);
            }
        };
        if day.as_str() != &time[..10] {
            time[..10].clone_into(day);
            editor.print(&format!("-- {day} (UTC)").dim().to_string());
        }
        let head = format!("{}{} {name}:", if kind == "log" { "log " } else { "" }, &time[11..16]);
        let mut rows = text::wrap(&format!("{head} {said}"), editor.columns(), "    │ ");
        let bold = head.as_str().bold();
        let styled = if rings { bold.reverse() } else { bold };
        rows[0] = rows[0].replacen(&head, &styled.to_string(), 1);
        rows[0].extend(rings.then_some('\x07'));
        rows.iter().for_each(|row| editor.print(row));
        Ok(())
    }

    /// Shows what was asked for. A link in it stays in one piece.
    pub(crate) fn answer(&mut self, line: String, object: Value) -> Result<()> {
        match self {
            Display::Terminal { editor, .. } => {
                editor.print(&text::visible(&line).replace('\n', "\r\n").dark_cyan().to_string());
                Ok(())
            }
            Display::Script { json, .. } => commands::print([(line, object)], *json),
        }
    }

    /// Shows a remark of the client. Without JSON, a script gets it on stderr.
    pub(crate) fn remark(&mut self, line: &str, object: Value) -> Result<()> {
        if let Display::Script { json: false, .. } = self {
            return Ok(writeln!(io::stderr(), "{}", text::visible(line))?);
        }
        let mut line = format!("-- {line}");
        if let Display::Terminal { editor, .. } = self {
            line = text::wrap(&line, editor.columns(), "   ").join("\n");
        }
        self.answer(line, object)
    }

    /// Brings a terminal up to date.
    pub(crate) fn flush(&mut self, prompt: String) -> Result<()> {
        if let Display::Terminal { editor, .. } = self {
            editor.flush(prompt)?;
        }
        Ok(())
    }
}
