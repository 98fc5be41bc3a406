//! `--verify`: rows whose content can be checked, and the check.
//!
//! Each write has a version. Every value of the row starts with it, and the remaining bytes are derived from the key
//! and the version. Versions increase in the order of the client's write timestamps, so a read must return at least the
//! highest version that was acknowledged before it began.

use std::cell::{Cell, RefCell};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use serde::{Deserialize, Serialize};
use trefoil_driver::Consistency;

/// The minimum size of a value: eight bytes of version, and eight that depend on the key.
pub const VALUE_BYTES_MIN: u32 = 16;

/// The maximum number of keys of all tenants together. Each takes eight bytes of memory.
pub const KEYS_MAX: u64 = 100_000_000;

/// The results of the checks. The field names are JSON keys.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Findings {
    /// Rows that were checked, during the run and after it.
    pub reads: u64,
    /// Reads that found no row after an acknowledged write.
    pub missing: u64,
    /// Reads that found an older row than an acknowledged write.
    pub stale: u64,
    /// Reads that found anything other than one whole write.
    pub damaged: u64,
    /// Rows that could not be read after the run.
    pub unread: u64,
    /// The findings above that the consistency level does not allow.
    pub violations: u64,
    /// The description of the first violation.
    pub first_violation: Option<String>,
}

impl Findings {
    /// Adds the findings of another tenant.
    pub fn merge(self, other: Findings) -> Findings {
        Findings {
            reads: self.reads + other.reads,
            missing: self.missing + other.missing,
            stale: self.stale + other.stale,
            damaged: self.damaged + other.damaged,
            unread: self.unread + other.unread,
            violations: self.violations + other.violations,
            first_violation: self.first_violation.or(other.first_violation),
        }
    }

    /// The findings as one line of text.
    pub fn text(&self) -> String {
        let Findings { reads, missing, stale, damaged, unread, .. } = self;
        format!("{reads} reads: {missing} missing, {stale} stale, {damaged} damaged; {unread} not read back")
    }
}

/// Generates and checks the rows of one table.
pub struct Verifier {
    table: String,
    columns: usize,
    value_bytes: usize,
    /// Whether the consistency level promises that a read sees all acknowledged writes.
    promises_latest: bool,
    /// The latest version. It starts at the time in microseconds, which is above the versions of earlier runs.
    issued: Cell<u64>,
    /// The highest acknowledged version of each key, or 0.
    acknowledged: RefCell<Vec<u64>>,
    findings: RefCell<Findings>,
}

impl Verifier {
    /// Creates a verifier for rows of `columns` values, each of at least [`VALUE_BYTES_MIN`] bytes.
    pub fn new(table: &str, keys: u64, (columns, value_bytes): (usize, usize), level: Consistency) -> Verifier {
        use Consistency::{All, EachQuorum, LocalQuorum, Quorum};
        let now_us = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
        Verifier {
            table: table.to_owned(),
            columns,
            value_bytes,
            promises_latest: matches!(level, Quorum | LocalQuorum | EachQuorum | All),
            issued: Cell::new(now_us),
            acknowledged: RefCell::new(vec![0; keys as usize]),
            findings: RefCell::default(),
        }
    }

    /// The version and the concatenated values of a write. The caller must send it before it starts another.
    pub fn next_write(&self, key: u64) -> (u64, Bytes) {
        self.issued.set(self.issued.get() + 1);
        (self.issued.get(), self.values(key, self.issued.get()).into())
    }

    fn values(&self, key: u64, version: u64) -> Vec<u8> {
        let mut values = vec![0; self.columns * self.value_bytes];
        Xoshiro256PlusPlus::seed_from_u64(key.rotate_left(36) ^ version).fill_bytes(&mut values);
        for value in values.chunks_mut(self.value_bytes) {
            value[..8].copy_from_slice(&version.to_be_bytes());
        }
        values
    }

    /// Records that a write succeeded.
    pub fn acknowledge(&self, key: u64, version: u64) {
        let highest = &mut self.acknowledged.borrow_mut()[key as usize];
        *highest = version.max(*highest);
    }

    /// The version that a read which begins now must see, or 0 if no write of the key has been acknowledged.
    pub fn acknowledged(&self, key: u64) -> u64 {
        self.acknowledged.borrow()[key as usize]
    }

    /// Checks the values of a row. `expected` is [`Verifier::acknowledged`] from before the read.
    pub fn check(&self, key: u64, expected: u64, row: Option<&[Option<Bytes>]>) {
        let mut findings = self.findings.borrow_mut();
        findings.reads += 1;

        let version = |value: &Option<Bytes>| Some(u64::from_be_bytes(*value.as_ref()?.first_chunk()?));
        let is_intact = |row: &[Option<Bytes>], version| {
            row.iter().map(Option::as_deref).eq(self.values(key, version).chunks(self.value_bytes).map(Some))
        };
        let found = row.map(|row| row.first().and_then(version).filter(|version| is_intact(row, *version)));

        let (count, is_violation, problem) = match found {
            None => (&mut findings.missing, self.promises_latest, "is missing after an acknowledged write"),
            Some(Some(version)) if version < expected => {
                (&mut findings.stale, self.promises_latest, "is older than an acknowledged write")
            }
            Some(Some(version)) if version <= self.issued.get() => return,
            Some(_) => (&mut findings.damaged, true, "is not one whole write of this run"),
        };

        *count += 1;
        if is_violation {
            self.violation(&mut findings, key, problem);
        }
    }

    /// Records that a row could not be read after the run.
    pub fn unread(&self, key: u64, error: &trefoil_driver::Error) {
        let mut findings = self.findings.borrow_mut();
        findings.unread += 1;
        self.violation(&mut findings, key, &format!("could not be read back: {error}"));
    }

    fn violation(&self, findings: &mut Findings, key: u64, problem: &str) {
        findings.violations += 1;
        findings.first_violation.get_or_insert_with(|| format!("row {key} of {} {problem}", self.table));
    }

    /// The results so far.
    pub fn findings(&self) -> Findings {
        self.findings.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Row = Vec<Option<Bytes>>;

    fn write(verifier: &Verifier, key: u64) -> (u64, Row) {
        let (version, values) = verifier.next_write(key);
        (version, values.chunks(16).map(|value| Some(Bytes::copy_from_slice(value))).collect())
    }

    #[test]
    fn only_the_acknowledged_write_and_later_ones_pass() {
        for (level, violations) in [(Consistency::Quorum, 8), (Consistency::One, 6)] {
            let verifier = Verifier::new("t", 2, (2, 16), level);
            let [(first, old), (second, acknowledged), (_, in_flight)] = [0; 3].map(|key| write(&verifier, key));
            verifier.acknowledge(0, second);
            verifier.acknowledge(0, first);
            let check = |row: Option<&Row>| verifier.check(0, verifier.acknowledged(0), row.map(Vec::as_slice));
            [&acknowledged, &in_flight].map(Some).into_iter().for_each(check);
            assert_eq!(verifier.findings().text(), "2 reads: 0 missing, 0 stale, 0 damaged; 0 not read back");

            let [one, two] = [0, 1].map(|column| acknowledged[column].clone());
            let never_written = verifier.values(0, u64::MAX).chunks(16).map(|it| Some(it.to_vec().into())).collect();
            let damaged: [Row; 6] = [
                vec![one.clone(), in_flight[1].clone()],
                vec![one.clone(), None],
                vec![two.clone(), one],
                vec![Some(Bytes::from_static(b"short")), two],
                write(&verifier, 1).1,
                never_written,
            ];
            damaged.iter().map(Some).chain([None, Some(&old)]).for_each(check);
            let findings = verifier.findings();
            assert_eq!(findings.text(), "10 reads: 1 missing, 1 stale, 6 damaged; 0 not read back");
            assert_eq!(findings.violations, violations);
        }
    }
}
