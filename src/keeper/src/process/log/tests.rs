//! A log keeps exactly the bytes of its history, whatever happens to it.

use super::*;

const NOW: Timestamp = Timestamp(1_000);

fn open(folder: &Path) -> (SegmentLog, Option<StreamExtent>) {
    SegmentLog::open(folder, NOW).unwrap()
}

fn extent(id: &str, first: u64, next: u64) -> StreamExtent {
    StreamExtent { next, ..StreamExtent::begin(id, first) }
}

fn write(log: &mut SegmentLog, from: u64, text: &str) -> u64 {
    log.write(&ReplicationIds::new("a"), (101, from), &[Bytes::copy_from_slice(text.as_bytes())], NOW).unwrap()
}

fn read(log: &mut SegmentLog, offset: u64) -> String {
    match log.read(offset) {
        Ok(found) => String::from_utf8(found).unwrap(),
        Err(error) => error.kind().to_string(),
    }
}

#[test]
fn a_log_is_there_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, known) = open(folder.path());
    assert_eq!(known, None);
    assert_eq!(write(&mut log, 101, "0123"), 105);
    assert_eq!(write(&mut log, 105, "4567"), 109);
    assert_eq!(read(&mut log, 103), "234567");
    let (mut log, known) = open(folder.path());
    assert_eq!(known, Some(extent("a", 101, 109)));
    assert_eq!(read(&mut log, 106), "567");
    assert_eq!(read(&mut log, 109), "invalid data");
    assert_eq!(write(&mut log, 109, "89"), 111);
    assert_eq!(read(&mut log, 101), "0123456789");
}

#[test]
fn bytes_that_the_next_primary_lacks_are_replaced() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path());
    write(&mut log, 101, "0123");
    write(&mut log, 105, "4567");
    write(&mut log, 107, "ab");
    assert_eq!(read(&mut log, 101), "012345ab");
    write(&mut log, 105, "x");
    assert_eq!(read(&mut log, 101), "0123x");
    // Another history begins.
    log.write(&ReplicationIds::new("b"), (501, 501), &[Bytes::from_static(b"new")], NOW).unwrap();
    assert_eq!(open(folder.path()).1, Some(extent("b", 501, 504)));
}

#[test]
fn a_damaged_block_ends_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path());
    write(&mut log, 101, "0123");
    write(&mut log, 105, "4567");
    let path = log.path(101);
    let mut bytes = fs::read(&path).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(&path, &bytes).unwrap();
    assert_eq!(read(&mut log, 101), "0123");
    assert_eq!(read(&mut log, 105), "invalid data");
    let (mut log, known) = open(folder.path());
    assert_eq!(known, Some(extent("a", 101, 105)));
    write(&mut log, 105, "ab");
    assert_eq!(read(&mut log, 101), "0123ab");
}

#[test]
fn old_files_go_and_long_ones_are_found_in() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = open(folder.path());
    let ids = ReplicationIds::new("a");
    let part = Bytes::from(vec![b'x'; 3 << 20]);
    let mut next = 101;
    for hour in 0..3 {
        let now = Timestamp(NOW.0 + hour * FILE_MS_MAX);
        next = log.write(&ids, (101, next), std::slice::from_ref(&part), now).unwrap();
    }
    assert_eq!(log.files.len(), 3);
    assert_eq!(log.read(101 + (5 << 20)).unwrap().len() % BLOCK_BYTES_MAX, 0);
    assert_eq!(log.oldest(), Some(NOW));
    assert_eq!(log.remove_oldest().unwrap(), Some(101 + (3 << 20)));
    assert_eq!(read(&mut log, 101), "invalid data");
    log.remove_oldest().unwrap();
    assert_eq!(log.remove_oldest().unwrap(), None, "the newest one stays");
    assert!(log.bytes() > 3 << 20 && log.bytes() < 4 << 20);
}

/// Writes, cuts, restarts and damaged ends, in any order: what is read is always what was written.
#[test]
fn a_log_has_no_other_bytes_than_its_history() {
    for seed in 1..=200_u64 {
        let mut chance = seed;
        let mut draw = |below: u64| {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(seed * 2 + 1);
            (chance >> 33) % below
        };
        let folder = tempfile::tempdir().unwrap();
        let (mut log, _) = open(folder.path());
        let (ids, mut history) = (ReplicationIds::new("a"), Vec::new());
        for _ in 0..12 {
            let (next, now) = (history.len() as u64, Timestamp(NOW.0 + draw(2) * FILE_MS_MAX));
            match draw(4) {
                // The next primary lacks the last bytes.
                0 if next > 1 => history.truncate((1 + draw(next - 1)) as usize),
                1 if next > 0 => {
                    // The end of the newest file is lost.
                    let newest = log.path(log.files.back().unwrap().first);
                    let bytes = fs::metadata(&newest).unwrap().len();
                    let file = OpenOptions::new().write(true).open(newest).unwrap();
                    file.set_len(bytes - draw(bytes.min(40))).unwrap();
                    let known;
                    (log, known) = open(folder.path());
                    history.truncate(known.map_or(0, |extent| extent.next - 1) as usize);
                }
                _ => {}
            }
            let from = history.len() as u64 + 1;
            let parts: Vec<Bytes> =
                (0..=draw(3)).map(|_| vec![draw(256) as u8; 1 + draw(90_000) as usize].into()).collect();
            history.extend(parts.concat());
            let end = log.write(&ids, (1, from), &parts, now).unwrap();
            assert_eq!(end, history.len() as u64 + 1, "seed {seed}");
            let mut at = 1 + draw(end - 1);
            while at < end {
                let found = log.read(at).unwrap();
                let expected = &history[at as usize - 1..][..found.len()];
                assert!(found == expected, "seed {seed}: from {at} on");
                at += found.len() as u64;
            }
        }
    }
}
