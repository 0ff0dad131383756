//! The SQLite file. Commits travel as its write-ahead log, which holds whole pages. So replicas
//! are equal also after `random()`, and applying a log again does no harm.

use std::fs;
use std::io::Write;
use std::path::absolute;
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use atomic_write_file::AtomicWriteFile;
use rusqlite::fallible_iterator::FallibleIterator;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::ValueRef;
use rusqlite::{Batch, Connection, Error, ErrorCode};

use crate::limits::{MAX_DATABASE_BYTES, MAX_ROWS_BYTES, MAX_SQL_TIME};

/// Creates or recovers the file, and returns its random name. A new file gets a new name, so the
/// coordinator does not take it for the one that was lost.
pub(crate) fn identify(file: &str) -> Result<String> {
    let name = format!("{file}.id");
    if !fs::metadata(file).is_ok_and(|file| file.len() > 0) || !fs::exists(&name)? {
        replace(&name, format!("{:08x}", getrandom::u32()?).as_bytes())?;
    }
    open(file)?;
    Ok(fs::read_to_string(name)?.trim().into())
}

pub(crate) fn open(file: &str) -> Result<Connection> {
    let db = Connection::open(absolute(file)?)?;
    db.execute_batch(
        "PRAGMA locking_mode = EXCLUSIVE; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
         PRAGMA wal_autocheckpoint = 0; PRAGMA cache_spill = OFF",
    )?;
    let page: u32 = db.query_row("PRAGMA page_size", [], |row| row.get(0))?;
    db.execute_batch(&format!("PRAGMA max_page_count = {}", MAX_DATABASE_BYTES / page))?;
    Ok(db)
}

/// Replaces a file durably, and whole or not at all.
pub(crate) fn replace(file: &str, bytes: &[u8]) -> Result<()> {
    let mut new = AtomicWriteFile::open(file)?;
    new.write_all(bytes)?;
    Ok(new.commit()?)
}

/// Moves the log into the file, and empties it.
pub(crate) fn checkpoint(db: &Connection) -> Result<()> {
    Ok(db.execute_batch("PRAGMA wal_checkpoint(TRUNCATE)")?)
}

/// Applies the writer's log to a file that is not open, as SQLite does after a crash.
pub(crate) fn apply(file: &str, log: &[u8]) -> Result<()> {
    fs::write(format!("{file}-wal"), log)?;
    let pages: i64 = open(file)?.query_row("PRAGMA wal_checkpoint", [], |row| row.get(2))?;
    ensure!(pages > 0, "the writer's log is damaged, or another program has removed it");
    Ok(())
}

/// Runs a client's statements, and returns their rows. No transaction stays open.
pub(crate) fn execute(db: &mut Connection, sql: &[u8]) -> Result<String> {
    let began = Instant::now();
    db.progress_handler(1000, Some(move || began.elapsed() > MAX_SQL_TIME))?;
    db.authorizer(Some(authorize))?;
    let rows = rows(db, sql);
    db.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;
    db.progress_handler(0, None::<fn() -> bool>)?;
    if !db.is_autocommit() {
        db.execute_batch("ROLLBACK")?;
        ensure!(rows.is_err(), "the transaction was rolled back; send BEGIN and COMMIT together");
    }
    match rows.as_ref().err().and_then(|e| e.downcast_ref()).and_then(Error::sqlite_error_code) {
        Some(ErrorCode::AuthorizationForStatementDenied) => {
            bail!("ATTACH, VACUUM, temporary tables and most pragmas cannot be replicated")
        }
        Some(ErrorCode::OperationInterrupted) => bail!("the SQL ran for over {MAX_SQL_TIME:?}"),
        _ => rows,
    }
}

/// Refuses what would not reach the copiers, or would change how the log works.
fn authorize(context: AuthContext<'_>) -> Authorization {
    // SQLite itself uses some of these, for ALTER TABLE, FTS5 and R*Tree.
    let harmless = "table_info table_xinfo table_list index_info index_list foreign_key_list \
                    foreign_key_check integrity_check quick_check user_version";
    let readable = "data_version page_size page_count foreign_keys";
    let allowed = match context.action {
        AuthAction::Pragma { pragma_name, pragma_value } => {
            let among = |names: &str| names.split(' ').any(|n| n.eq_ignore_ascii_case(pragma_name));
            among(harmless) || (pragma_value.is_none() && among(readable))
        }
        AuthAction::Attach { .. } | AuthAction::Unknown { .. } => false,
        AuthAction::Insert { .. } => context.database_name != Some("temp"),
        _ => true,
    };
    if allowed { Authorization::Allow } else { Authorization::Deny }
}

fn rows(db: &Connection, sql: &[u8]) -> Result<String> {
    ensure!(!sql.contains(&0), "the SQL contains a zero byte; send it as UTF-8");
    let (mut statements, mut text) = (Batch::new(db, str::from_utf8(sql)?), String::new());
    while let Some(mut statement) = statements.next()? {
        let (columns, mut rows) = (statement.column_count(), statement.query([])?);
        while let Some(row) = rows.next()? {
            text += &Vec::from_iter((0..columns).map(|i| show(row.get_ref_unwrap(i)))).join("|");
            text.push('\n');
            ensure!(text.len() <= MAX_ROWS_BYTES, "the rows exceed {MAX_ROWS_BYTES} bytes");
        }
    }
    Ok(text)
}

fn show(value: ValueRef<'_>) -> String {
    let printable = |c: char| if c.is_control() { c.escape_debug().to_string() } else { c.into() };
    match value {
        ValueRef::Null => String::new(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => format!("{number:?}"),
        ValueRef::Text(text) => String::from_utf8_lossy(text).chars().map(printable).collect(),
        ValueRef::Blob(bytes) => bytes.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::{Connection, execute};

    #[test]
    fn sqlite_may_use_its_own_pragmas_but_a_client_changes_no_setting() {
        let mut db = Connection::open_in_memory().unwrap();
        let sql = b"create table t (x); alter table t add column y default 1 check (y > 0);
            create virtual table r using rtree(a, b, c); create virtual table f using fts5(a);
            insert into f values ('one two'); select a from f('two'); pragma foreign_keys";
        assert_eq!(execute(&mut db, sql).unwrap(), "one two\n1\n");
        for sql in ["pragma page_size = 512", "pragma foreign_keys = 0", "pragma wal_checkpoint"] {
            let error = execute(&mut db, sql.as_bytes()).unwrap_err();
            assert!(error.to_string().contains("cannot be replicated"), "{error}");
        }
    }
}
