// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! Converts a database of format 1, which has the bare values in LMDB's unnamed database.
//! Runs before the database is opened.
//!
//! ```text
//! meta/migrating.mdb        the converted copy, until it replaces meta/data.mdb
//! meta/migrating.mdb-lock   its lock file
//! meta/migrating/           an unfinished copy by release 0.2.0 or older
//! ```
//!
//! The original is only read, so the release that wrote it can open it until that rename.

use super::digest::DigestSum;
use super::lmdb::{FILE, Lmdb, NEW_FILE, RecordDb};
use super::lmdb::{create_file, decode_format, dir_of, needs_write_map, open_env_read_only};
use super::schema::{DIGEST, FORMAT_KEY, LAST_APPLIED, RECORDS};
use super::{MAP_SIZE, Meta, MetaError, MetaResult, digest_of};
use crate::env::file::{fs, sync_dir};
use crate::util::ignore_missing;
use heed::types::Bytes;
use heed::{CommitOrAbort, RoTxn};
use std::io;
use std::path::Path;

const WITHOUT_CHECKSUMS: u32 = 1;
const COPY: &str = "migrating.mdb";
/// Bytes of records copied in one transaction.
const BATCH: usize = 4 << 20;

/// Durably converts the database in `dir` from format 1, if it exists and is not converted yet.
pub fn add_checksums(dir: &Path) -> MetaResult<()> {
    let copy = dir.join(COPY);
    remove_copy(dir)?;
    // Open until the new name is durable, or a drive could free this inode before that.
    let _old = fs::File::open(dir.join(FILE));
    let replaced = convert_to(dir, &copy).and_then(|is_converted| {
        if is_converted {
            Ok(fs::rename(&copy, dir.join(FILE))?)
        } else {
            Ok(())
        }
    });
    // Clean up after an error too, since the error may be a full disk.
    let removed = remove_copy(dir);
    replaced?;
    removed?;
    Ok(sync_dir(dir)?)
}

/// Removes the copy, and the temporary files of `create_file`.
fn remove_copy(dir: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_dir_all(dir.join("migrating")))?;
    ignore_missing(fs::remove_dir_all(dir.join("new")))?;
    ignore_missing(fs::remove_file(dir.join(NEW_FILE)))?;
    ignore_missing(fs::remove_file(dir.join(COPY)))?;
    ignore_missing(fs::remove_file(dir.join(format!("{COPY}-lock"))))
}

/// Copies a database of format 1 to a new one in `new_dir`.  False if there was nothing to convert.
pub fn convert(dir: &Path, new_dir: &Path) -> MetaResult<bool> {
    convert_to(dir, &new_dir.join(FILE))
}

/// Copies the database in `dir` from format 1, which has no checksums, to the file `copy`.  Returns
/// false if there is no database, or it is already converted.
fn convert_to(dir: &Path, copy: &Path) -> MetaResult<bool> {
    let len = match fs::metadata(dir.join(FILE)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
        found => found?.len(),
    };
    if len == 0 {
        return Ok(false);
    }
    let env = open_env_read_only(dir)?;
    let opened = env.open_databases_and_commit(env.read_txn()?, |opener, txn| {
        let db = opener.open_database::<Bytes, Bytes>(txn, None)?;
        Ok::<_, MetaError>(db.map_or(CommitOrAbort::Abort(()), CommitOrAbort::Commit))
    });
    let old: RecordDb = opened?.commit().ok_or(MetaError::Corrupt("database"))?;
    let txn = env.read_txn()?;
    let Some(found) = old.get(&txn, FORMAT_KEY)? else {
        // A converted database has only the name of RECORDS here.
        let names = u64::from(old.get(&txn, RECORDS.as_bytes())?.is_some());
        return if old.len(&txn)? == names {
            Ok(false)
        } else {
            Err(MetaError::Corrupt("format"))
        };
    };
    match decode_format(Some(found))? {
        WITHOUT_CHECKSUMS => {}
        found => return Err(MetaError::Format { found }),
    }
    fs::create_dir_all(dir_of(copy))?;
    create_file(copy, 0, needs_write_map())?;
    let new = Meta::new(Lmdb::open(copy, MAP_SIZE, needs_write_map())?)?;
    copy_records(&old, &txn, &new)?;
    Ok(true)
}

/// Copies all records to `new` in batches, which adds their checksums, and saves their digest.
fn copy_records(old: &RecordDb, txn: &RoTxn<'_>, new: &Meta) -> MetaResult<()> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut sum = DigestSum::default();
    let mut previous = None;
    let mut count = 0;
    for record in old.iter(txn)? {
        let (key, value) = record?;
        // Order and count are the only redundancy that format 1 has.
        if previous.replace(key).is_some_and(|before| before >= key) {
            return Err(MetaError::Corrupt("database: keys out of order"));
        }
        count += 1;
        if key == FORMAT_KEY {
            continue;
        }
        sum = sum.with(digest_of(key, Some(value)));
        bytes += key.len() + value.len();
        batch.push((key, value));
        if bytes >= BATCH {
            new.import(&std::mem::take(&mut batch))?;
            bytes = 0;
        }
    }
    if count != old.len(txn)? {
        return Err(MetaError::Corrupt("database: records missing"));
    }
    // The scrub and a resync compare the records of a checkpoint with its digest.
    let applied = old.get(txn, LAST_APPLIED)?;
    let digest = applied.map(|applied| [&sum.0.to_be_bytes()[..], applied].concat());
    batch.extend(digest.as_deref().map(|digest| (DIGEST, digest)));
    new.import(&batch)
}

#[cfg(test)]
mod tests {
    use super::super::flush::{durably, fsync};
    use super::super::lmdb::open_env;
    use super::super::tests::Dir;
    use super::*;
    use std::collections::BTreeMap;

    type Map = BTreeMap<Vec<u8>, Vec<u8>>;

    fn database_of_format_1(name: &str, records: &Map) -> Dir {
        let dir = Dir::new(name);
        let env = open_env(&dir.0.join(FILE), 32 << 20, needs_write_map()).unwrap();
        let fill = || {
            env.create_databases_and_commit(env.write_txn().unwrap(), |opener, txn| {
                let db = opener.create_database::<Bytes, Bytes>(txn, None)?;
                for (key, value) in records {
                    db.put(txn, key, value)?;
                }
                Ok::<_, heed::Error>(CommitOrAbort::<_, ()>::Commit(db))
            })
        };
        durably(&fsync(env.try_clone_inner_file().unwrap()), fill).unwrap();
        dir
    }

    #[test]
    fn several_batches_are_converted_once() {
        let record = |n: u32| ([b"i", &n.to_be_bytes()[..]].concat(), vec![n as u8; 1000]);
        let mut records: Map = (0..10_000).map(record).collect();
        records.insert(LAST_APPLIED.into(), b"id".into());
        records.insert(FORMAT_KEY.into(), vec![0, 0, 0, 1]);
        let dir = database_of_format_1("batches", &records);
        records.remove(FORMAT_KEY);
        // Interrupted conversions, by an older release and by this one.
        fs::create_dir_all(dir.0.join("migrating/new")).unwrap();
        std::fs::write(dir.0.join(COPY), "unfinished").unwrap();
        for _ in 0..2 {
            add_checksums(&dir.0).unwrap();
            assert!(!dir.0.join(COPY).exists() && !dir.0.join("migrating").exists());
            let meta = Meta::open(&dir.0, 32 << 20).unwrap();
            assert!(meta.matches_digest().unwrap());
            let view = meta.read();
            let found = view.range(b"", b"").unwrap().map(Result::unwrap);
            let found = found.filter(|(key, _)| ![FORMAT_KEY, DIGEST].contains(key));
            assert!(found.eq(records.iter().map(|(k, v)| (&k[..], &v[..]))));
        }
    }

    /// The database must not be mistaken for an empty one.
    #[test]
    fn a_damaged_format_record_is_an_error() {
        for (key, value) in [(&b"!formaT"[..], 1), (FORMAT_KEY, 9)] {
            let records = Map::from([(key.into(), vec![0, 0, 0, value])]);
            let dir = database_of_format_1("bad-format", &records);
            let before = fs::read(dir.0.join(FILE)).unwrap();
            assert!(add_checksums(&dir.0).is_err());
            assert!(fs::read(dir.0.join(FILE)).unwrap() == before);
        }
    }
}
