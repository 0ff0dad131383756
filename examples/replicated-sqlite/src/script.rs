//! Groups lines of SQL into requests. A request ends with `;`, outside of any quote, comment,
//! trigger and transaction. Each line is scanned once.

/// How quotes and comments start and end.
const PAIRS: [(&str, &str); 6] =
    [("'", "'"), ("\"", "\""), ("`", "`"), ("[", "]"), ("--", "\n"), ("/*", "*/")];

/// The lines of one request.
#[derive(Default)]
pub(crate) struct Request {
    pub(crate) sql: String,
    /// What ends the open quote or comment.
    awaited: Option<&'static str>,
    /// The text since the last `;` in upper case, without comments and the contents of quotes.
    statement: String,
    in_trigger: bool,
    in_transaction: bool,
    savepoints: Vec<String>,
}

impl Request {
    /// Adds a line, and returns whether the request is complete.
    pub(crate) fn push(&mut self, line: &str) -> bool {
        self.sql += line;
        let mut rest = line.trim_start_matches('\u{feff}');
        while let Some(next) = rest.chars().next() {
            if let Some(end) = self.awaited {
                let Some((_, after)) = rest.split_once(end) else { return false };
                (self.awaited, rest) = (None, after);
            } else if let Some((start, end)) = PAIRS.iter().find(|pair| rest.starts_with(pair.0)) {
                self.statement += if matches!(*start, "--" | "/*") { " " } else { " '' " };
                (self.awaited, rest) = (Some(*end), &rest[start.len()..]);
            } else {
                match next {
                    ';' => self.end_statement(),
                    _ => self.statement.push(next.to_ascii_uppercase()),
                }
                rest = &rest[next.len_utf8()..];
            }
        }
        let open = self.in_trigger || self.in_transaction || !self.savepoints.is_empty();
        !open && self.awaited.is_none() && self.statement.trim().is_empty()
    }

    fn end_statement(&mut self) {
        let statement = std::mem::take(&mut self.statement);
        match Vec::from_iter(statement.split_whitespace())[..] {
            ["CREATE", "TRIGGER", ..] => self.in_trigger = true,
            ["END"] if self.in_trigger => self.in_trigger = false,
            ["BEGIN", ..] => self.in_transaction = true,
            ["SAVEPOINT", name] => self.savepoints.push(name.into()),
            ["RELEASE", .., name] => {
                let index = self.savepoints.iter().rposition(|open| open == name);
                self.savepoints.truncate(index.unwrap_or(0));
            }
            ["COMMIT" | "END", ..] | ["ROLLBACK"] | ["ROLLBACK", "TRANSACTION"] => {
                (self.in_trigger, self.in_transaction) = (false, false);
                self.savepoints.clear();
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Request;

    #[test]
    fn only_the_last_line_completes_a_request() {
        for sql in [
            "select 1\r\n; -- it's done\r\n",
            "select 'a;\n'';\n'; /* ;\n */\n",
            "\u{feff}begin;\nsavepoint a;\nrollback to a;\nrelease a;\ncommit;\n",
            "savepoint a;\nsavepoint b;\nrelease b;\nsavepoint c;\nRELEASE SAVEPOINT A;\n",
            "savepoint \"a b\";\nrollback;\n",
            "begin;\ncreate trigger g after insert on t begin\nselect 1;\nend;\nend;\n",
            &format!("begin;\n{}commit;\n", "select 1;\n".repeat(20_000)),
        ] {
            let mut request = Request::default();
            assert!(sql.split_inclusive('\n').any(|line| request.push(line)), "{sql}");
            assert_eq!(request.sql, sql);
        }
    }
}
