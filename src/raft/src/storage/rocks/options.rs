//! The options of the database.
//!
//! By default RocksDB silently drops everything after the first corruption in the write-ahead log.
//! A node that forgets acknowledged votes and entries breaks Raft, so corruption is rejected here:
//! only a torn record at the very end is dropped, and each log records where the previous one ends.
//!
//! By default RocksDB also stalls writes when flushes or compactions fall behind. The writing
//! thread also sends Raft's heartbeats, so a leader with a slow disk would lose leadership. Write
//! stalls are therefore disabled: a node has little data, and Raft bounds how much can wait in
//! memory.

use rocksdb::{BlockBasedOptions, Cache, ColumnFamilyDescriptor, DBCompressionType, DBRecoveryMode, Options};

use crate::storage::OPEN_TABLES_MAX;

/// Log entries: eight big-endian bytes of index -> bytes.
pub(super) const LOG: &str = "log";
/// Metadata: name -> bytes.
pub(super) const META: &str = "meta";
/// State records: key -> bytes, as `cfgserver_state` defines them.
pub(super) const STATE: &str = "state";

const MIB: usize = 1 << 20;
/// An effectively unlimited number of write buffers or tables.
const NO_LIMIT: i32 = 1 << 20;

/// Whether the database being opened must already be complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedDbState {
    /// The database may be missing or incomplete, because nothing was acknowledged yet.
    Draft,
    Complete,
}

pub(super) fn database(expect: ExpectedDbState) -> Result<Options, rocksdb::Error> {
    let complete = expect == ExpectedDbState::Complete;
    let mut options = if complete {
        // The `rocksdb` crate has no setter for this option.
        Options::default().get_options_from_string("track_and_verify_wals=true")?
    } else {
        Options::default()
    };
    options.create_if_missing(!complete);
    options.create_missing_column_families(!complete);
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(complete);
    options.set_recycle_log_file_num(0);
    // Keep the write-ahead logs small: opening the database needs as much free space again.
    options.set_max_total_wal_size(16 * MIB as u64);
    options.set_max_background_jobs(2);
    options.set_max_open_files(OPEN_TABLES_MAX.into());
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(4 * MIB);
    options.set_stats_dump_period_sec(0);
    Ok(options)
}

/// The column families; RocksDB's default one stays empty. The buffers are small, because a node
/// has its state in memory anyway, and reads little more than the newest log entries.
pub(super) fn families() -> Vec<ColumnFamilyDescriptor> {
    let cache = Cache::new_lru_cache(MIB);
    let names = [rocksdb::DEFAULT_COLUMN_FAMILY_NAME, LOG, META, STATE];
    names.map(|name| ColumnFamilyDescriptor::new(name, family(&cache, MIB))).into()
}

fn family(cache: &Cache, write_buffer_bytes: usize) -> Options {
    let mut blocks = BlockBasedOptions::default();
    blocks.set_block_cache(cache);
    let mut options = Options::default();
    options.set_block_based_table_factory(&blocks);
    options.set_compression_type(DBCompressionType::None);
    options.set_write_buffer_size(write_buffer_bytes);
    options.set_max_write_buffer_number(NO_LIMIT);
    options.set_level_zero_slowdown_writes_trigger(NO_LIMIT);
    options.set_level_zero_stop_writes_trigger(NO_LIMIT);
    options.set_soft_pending_compaction_bytes_limit(0);
    options.set_hard_pending_compaction_bytes_limit(0);
    options
}

#[cfg(test)]
#[allow(clippy::unwrap_used, clippy::expect_used)]
mod tests {
    use rocksdb::{DB, WriteBatch};

    use super::*;

    /// The file in which RocksDB writes the options that are in force.
    fn options_in_force(dir: &std::path::Path) -> String {
        let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
        let newest = files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("OPTIONS-")).max();
        std::fs::read_to_string(newest.unwrap()).unwrap()
    }

    #[test]
    fn limits_that_delay_writes_are_switched_off() {
        let dir = tempfile::tempdir().unwrap();
        let db = DB::open_cf_descriptors(&database(ExpectedDbState::Draft).unwrap(), dir.path(), families()).unwrap();
        let in_force = options_in_force(dir.path());
        for (option, value) in [
            ("max_write_buffer_number", NO_LIMIT),
            ("level0_slowdown_writes_trigger", NO_LIMIT),
            ("level0_stop_writes_trigger", NO_LIMIT),
            ("soft_pending_compaction_bytes_limit", 0),
            ("hard_pending_compaction_bytes_limit", 0),
        ] {
            let line = format!("  {option}={value}\n");
            assert_eq!(in_force.matches(&line).count(), families().len(), "{option}");
        }
        drop(db);
    }

    #[test]
    fn many_tables_do_not_delay_writes() {
        let dir = tempfile::tempdir().unwrap();
        // Compaction never runs, as on a very slow disk.
        let mut options = family(&Cache::new_lru_cache(MIB), MIB);
        options.set_level_zero_file_num_compaction_trigger(NO_LIMIT);
        let descriptors = [ColumnFamilyDescriptor::new(LOG, options)];
        let db = DB::open_cf_descriptors(&database(ExpectedDbState::Draft).unwrap(), dir.path(), descriptors).unwrap();
        let log = db.cf_handle(LOG).unwrap();
        for round in 0_u32..50 {
            let mut batch = WriteBatch::default();
            batch.put_cf(log, round.to_be_bytes(), b"entry");
            db.write(batch).unwrap();
            db.flush_cf(log).unwrap();
        }
        let figure = |name: &str| db.property_int_value_cf(log, name).unwrap().unwrap();
        assert_eq!(db.property_value_cf(log, "rocksdb.num-files-at-level0").unwrap().unwrap(), "50");
        assert_eq!(figure("rocksdb.is-write-stopped"), 0);
        assert_eq!(figure("rocksdb.actual-delayed-write-rate"), 0);
    }
}
