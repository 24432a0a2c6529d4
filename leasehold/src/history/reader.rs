//! Parses history files line by line.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};

use leasehold_core::LeaseName;

use super::{AuditRecord, BEGIN, History};

/// No file that leasehold writes has a longer line, even if a crash has filled it with zeros.
const LINE_BYTES_MAX: u64 = 2 * History::BYTES_MAX;

/// Collects the records of the wanted names, and counts unreadable lines.
pub(super) struct Reader<F> {
    wanted: F,
    records: Vec<AuditRecord>,
    unreadable: usize,
}

impl<F: Fn(&LeaseName) -> bool> Reader<F> {
    pub(super) fn new(wanted: F) -> Self {
        Reader { wanted, records: Vec::new(), unreadable: 0 }
    }

    pub(super) fn file(&mut self, file: File) -> io::Result<()> {
        let (mut file, mut line) = (BufReader::new(file), Vec::new());
        while file.by_ref().take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut line)? > 0 {
            if line.len() as u64 > LINE_BYTES_MAX {
                let why = "a line is longer than 8 MiB: a history has one JSON object per line";
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            String::from_utf8_lossy(&line).split('\r').for_each(|line| self.line(line));
            line.clear();
            let blank_lines = file.buffer().iter().take_while(|byte| **byte == b'\n').count();
            file.consume(blank_lines);
        }
        Ok(())
    }

    pub(super) fn line(&mut self, line: &str) {
        let line = line.trim_start_matches('\u{feff}').trim();
        let records = records_of(line);
        self.unreadable += usize::from(records.is_empty() && !line.is_empty());
        self.records.extend(records.into_iter().filter(|record| (self.wanted)(&record.lease)));
    }

    /// The records, oldest first, and the number of unreadable lines.
    pub(super) fn finish(mut self) -> (Vec<AuditRecord>, usize) {
        self.records.sort_by_key(|record| record.unix_ms);
        (self.records, self.unreadable)
    }
}

/// The record of a line, with its keys in any order. After a torn write, a line has several records or pieces of them.
pub(super) fn records_of(line: &str) -> Vec<AuditRecord> {
    if let Ok(record) = serde_json::from_str(line) {
        return vec![record];
    }
    let starts: Vec<usize> = line.match_indices(BEGIN).map(|(at, _)| at).chain([line.len()]).collect();
    starts.windows(2).filter_map(|piece| serde_json::from_str(&line[piece[0]..piece[1]]).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::super::{read, read_matching};

    #[test]
    fn key_order_line_ends_and_a_byte_order_mark_do_not_matter() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("history");
        let ours = r#"{"unix_ms":1,"lease":"a","event":"ended","owner":"0","how":"released"}"#;
        let sorted = r#"{"event": "ended", "how": "released", "lease": "b", "owner": "0", "unix_ms": 2}"#;
        for end in ["\n", "\r\n", "\r", " \n \n"] {
            std::fs::write(&path, format!("\u{feff}{sorted}{end}{ours}{ours}{end}")).expect("written");
            let (records, unreadable) = read(&path).expect("readable");
            let names: Vec<&str> = records.iter().map(|record| record.lease.as_str()).collect();
            assert_eq!((names, unreadable), (vec!["a", "a", "b"], 0), "{end:?}");
            let (only_b, _) = read_matching(&path, |name| name.as_str() == "b").expect("readable");
            assert_eq!(only_b, records[2..]);
        }
    }

    #[test]
    fn an_endless_line_is_refused() {
        let error = read("/dev/zero".as_ref()).expect_err("no history");
        assert!(error.to_string().contains("8 MiB"), "{error}");
    }
}
