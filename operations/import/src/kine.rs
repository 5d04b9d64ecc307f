//! Reads k3s' SQLite file. It has kine's single table, which is a log: the last row with a given name holds the current value of that key.

use std::path::{Path, PathBuf};

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OpenFlags};
use url::Url;

const LATEST: &str = "FROM kine WHERE id IN (SELECT MAX(id) FROM kine GROUP BY name) AND deleted = 0";

/// The reason why a kine SQLite database file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum KineError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("it is an SQLite file without the table `kine`: k3s' is /var/lib/rancher/k3s/server/db/state.db")]
    Foreign,
    #[error("it is cut off or damaged ({0}): stop k3s, and copy it again together with its -wal file")]
    Damaged(String),
    #[error("{0}: stop k3s, and try again")]
    Sqlite(rusqlite::Error),
}

impl From<rusqlite::Error> for KineError {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::ErrorCode::{DatabaseCorrupt, NotADatabase};
        match error.sqlite_error_code() {
            Some(DatabaseCorrupt | NotADatabase) => Self::Damaged(error.to_string()),
            _ => Self::Sqlite(error),
        }
    }
}

/// A consistent snapshot of k3s' SQLite file, even while k3s writes to it.
pub struct Kine {
    connection: Connection,
    pub revision: i64,
    pub keys: usize,
}

impl Kine {
    pub fn open(path: &Path) -> Result<Self, KineError> {
        let connection = connect(&path.canonicalize()?)?;
        connection.execute_batch("BEGIN")?;
        let number = |query: &str| connection.query_row(query, [], |row| row.get::<_, i64>(0));
        if number("SELECT COUNT(*) FROM sqlite_master WHERE name = 'kine'")? == 0 {
            return Err(KineError::Foreign);
        }
        // SQLite would fill the rest with zeros.
        if path.metadata()?.len() as i64 % number("PRAGMA page_size")? != 0 {
            return Err(KineError::Damaged("it ends within a page".into()));
        }
        Ok(Self {
            revision: number("SELECT IFNULL(MAX(id), 0) FROM kine")?,
            keys: number(&format!("SELECT COUNT(*) {LATEST}"))? as usize,
            connection,
        })
    }

    /// Calls `visit` with each key in k3s' SQLite datastore that is not deleted, and with its latest value.
    pub fn read<E: From<KineError>>(&self, mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), E>) -> Result<(), E> {
        let query = format!("SELECT CAST(name AS BLOB), CAST(IFNULL(value, '') AS BLOB) {LATEST}");
        let mut statement = self.connection.prepare(&query).map_err(KineError::from)?;
        let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?)));
        for row in rows.map_err(KineError::from)? {
            let (key, value): (Vec<u8>, Vec<u8>) = row.map_err(KineError::from)?;
            visit(&key, &value)?;
        }
        Ok(())
    }
}

/// Opens the SQLite file without changing anything on disk. An ordinary read-only connection would create or change the write-ahead log's
/// index beside the file.
fn connect(path: &Path) -> Result<Connection, KineError> {
    let has = |ending: &str| {
        let mut name = path.as_os_str().to_owned();
        name.push(ending);
        PathBuf::from(name).exists()
    };
    let (options, locking) = match (has("-wal"), has("-shm")) {
        (false, _) => ("immutable=1", "NORMAL"),
        (true, true) => ("readonly_shm=1", "NORMAL"),
        // Nobody has it open. This builds the index in memory.
        (true, false) => ("vfs=unix-none", "EXCLUSIVE"),
    };
    let url = Url::from_file_path(path).expect("a canonical path is absolute");
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI;
    let connection = Connection::open_with_flags(format!("{url}?{options}"), flags)?;
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)?;
    connection.query_row(&format!("PRAGMA locking_mode = {locking}"), [], |_| Ok(()))?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use super::*;

    #[test]
    fn kine_sqlite_database_of_k3s_is_read_without_changing_any_of_its_files() {
        let live = tempfile::tempdir().unwrap();
        let writer = Connection::open(live.path().join("db")).unwrap();
        let fill = "PRAGMA journal_mode = WAL;
            CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, deleted INTEGER, value BLOB);
            INSERT INTO kine VALUES (1, '/a', 0, 'old'), (2, '/b', 0, 'x'), (3, '/b', 1, 'x'), (4, 'compact_rev_key', 0, NULL);
            PRAGMA wal_checkpoint(TRUNCATE);
            INSERT INTO kine VALUES (5, '/a', 0, 'new');";
        writer.execute_batch(fill).unwrap();
        let names = ["db", "db-wal", "db-shm"];
        for (copied, expect) in [(1, "old"), (2, "new"), (3, "new")] {
            let copy = tempfile::TempDir::with_prefix("a ?#%").unwrap();
            for name in &names[..copied] {
                fs::copy(live.path().join(name), copy.path().join(name)).unwrap();
            }
            let files = || names.map(|name| fs::read(copy.path().join(name)).ok());
            let (before, mut found) = (files(), BTreeMap::new());
            let read = Kine::open(&copy.path().join("db")).unwrap().read(|key, value| {
                found.insert(key.to_vec(), value.to_vec());
                Ok::<_, KineError>(())
            });
            read.unwrap();
            assert_eq!((found.len(), &found[&b"/a"[..]][..]), (2, expect.as_bytes()));
            assert!(files() == before, "{copied} files");
        }
        let whole = fs::read(live.path().join("db")).unwrap();
        for length in [4096, whole.len() - 1] {
            let cut = live.path().join("cut");
            fs::write(&cut, &whole[..length]).unwrap();
            assert!(matches!(Kine::open(&cut), Err(KineError::Damaged(_))));
        }
    }
}
