//! Defines the terms that an index stores for each entry, and which of them a predicate needs.

use bytes::Bytes;
use trefoil_model::{Index, IndexKind, IndexTarget, Result, Table, Type, View, fingerprint};

use super::codes::{CodeScorer, code_of};
use super::column::ColumnReader;
use super::key::KeyRef;
use super::terms::{self, Precision, TERM_BYTES_MAX, UNORDERED};
use super::view_keys::ViewKeys;
use super::{Analyzer, Like, Limit, Predicate, Test};

/// The version of the terms and of the files that hold them.
const TERMS_VERSION: u8 = 1;

/// The version of the codes of vectors and of the files that hold them.
const CODES_VERSION: u8 = 1;

/// A declared index, resolved against its table.
#[derive(Debug)]
pub(crate) struct Definition {
    /// A hash of everything that decides the terms. Stored terms are used only under the hash that they were made with.
    pub(crate) hash: u64,
    pub(crate) column: ColumnReader,
    target: IndexTarget,
    analyzer: Analyzer,
    /// Set for the index of a materialized view, which answers no predicate.
    pub(crate) view: Option<ViewKeys>,
    /// Whether its terms are the codes of vectors. They are not sorted, and answer no lookup.
    pub(crate) has_codes: bool,
}

/// The terms under which an index lists every entry that matches a predicate.
#[derive(Debug, Default)]
pub(crate) struct Lookup {
    pub(crate) spans: Vec<TermSpan>,
    /// A further test of the terms in the spans.
    pattern: Option<(Like, Bytes)>,
}

/// Consecutive terms.
#[derive(Debug)]
pub(crate) struct TermSpan {
    /// The first term, inclusive.
    pub(crate) start: Vec<u8>,
    end: End,
}

#[derive(Debug, PartialEq, Eq)]
enum End {
    AtStart,
    Before(Vec<u8>),
    Open,
}

impl Definition {
    /// `None` for an index that stores nothing: one whose vectors are scanned, or one that would pair all pieces of a
    /// map's key with all pieces of its value.
    pub(crate) fn of(table: &Table, index: &Index) -> Option<Definition> {
        let column = ColumnReader::of(table, index.column)?;
        let analyzer = Analyzer::of(index);
        let is_for_vectors = index.kind == IndexKind::StorageAttached && matches!(column.ty, Type::Vector { .. });
        let has_codes = index.has_codes(table);
        if (is_for_vectors && !has_codes) || (index.target == IndexTarget::Entries && analyzer.delimiter.is_some()) {
            return None;
        }

        Some(Definition {
            hash: if has_codes { hash_of_codes(&column) } else { hash(&column, index.target, analyzer) },
            column,
            target: index.target,
            analyzer,
            view: None,
            has_codes,
        })
    }

    /// The index that orders the rows of `table` as `view` does.
    pub(crate) fn of_view(table: &Table, view: &View) -> Definition {
        let keys = ViewKeys::of(table, view);
        let column = ColumnReader::of_rows();
        Definition {
            hash: keys.terms_hash(),
            column,
            target: IndexTarget::Column,
            analyzer: Analyzer::default(),
            view: Some(keys),
            has_codes: false,
        }
    }

    /// Whether this is the index of the view with this [`ViewKeys::hash`].
    pub(crate) fn is_of_view(&self, hash: u64) -> bool {
        self.view.as_ref().is_some_and(|keys| keys.hash == hash)
    }

    /// Visits the terms of the entry at `at`, perhaps some twice. `row` is the entry's row or static row.
    pub(crate) fn for_each_term(&self, at: KeyRef<'_>, row: Option<&[u8]>, mut visit: impl FnMut(&[u8])) -> Result<()> {
        if let Some(keys) = &self.view {
            if let Some(term) = keys.term_of_entry(at, row)? {
                visit(&term);
            }
            return Ok(());
        }

        if self.has_codes {
            let vector = self.column.value(at, row, i64::MIN)?;
            if let Some(vector) = vector.filter(|vector| vector.len() == vector_bytes(&self.column.ty)) {
                visit(&code_of(&vector));
            }
            return Ok(());
        }

        let ty = &self.column.ty;
        let mut term = Vec::new();
        if self.target == IndexTarget::Entries {
            return self.column.for_each_element(at, row, |key, value| {
                self.entry_term(&mut term, &key, &value);
                visit(&term);
            });
        }

        let Some(indexed) = self.indexed_type() else { return Ok(()) };
        let mut add = |value: Bytes| {
            for piece in self.analyzer.pieces(indexed, &value) {
                terms::of_value(&mut term, indexed, &piece);
                visit(&term);
            }
        };

        if ty.is_complex() {
            let is_in_path = self.target == IndexTarget::Keys || matches!(ty, Type::Set { .. });
            return self.column.for_each_element(at, row, |path, value| add(if is_in_path { path } else { value }));
        }
        if let Some(value) = self.column.value(at, row, i64::MIN)? {
            add(value);
        }
        Ok(())
    }

    /// `None` unless this index has the codes of the vectors that the predicate scores.
    pub(crate) fn scorer(&self, predicate: &Predicate) -> Option<CodeScorer> {
        let Test::Near(near) = &predicate.test else { return None };
        let fits = predicate.column == self.column.id && near.vector.len() == vector_bytes(&self.column.ty);
        (self.has_codes && fits).then(|| CodeScorer::new(near.similarity, &near.vector))
    }

    /// `None` if this index cannot answer the predicate.
    pub(crate) fn lookup(&self, predicate: &Predicate) -> Option<Lookup> {
        if self.has_codes || predicate.column != self.column.id || predicate.analyzer != self.analyzer {
            return None;
        }

        let ty = self.indexed_type()?;
        let mut pattern = None;
        let is_whole = matches!(self.target, IndexTarget::Column | IndexTarget::Full);
        let single = |value: &Bytes| self.term(ty, value).map(|(term, _)| TermSpan::single(term));
        let mut spans = match (&predicate.test, self.target) {
            (Test::OneOf(values), _) if is_whole => values.iter().map(single).collect::<Option<Vec<_>>>()?,
            (Test::Range { lower, upper }, _) if is_whole => vec![self.range(ty, lower.as_ref(), upper.as_ref())?],
            (Test::Contains(value), IndexTarget::Values) | (Test::ContainsKey(value), IndexTarget::Keys) => {
                vec![single(value)?]
            }
            (Test::Entry(key, value), IndexTarget::Entries) => {
                let mut term = Vec::new();
                if self.entry_term(&mut term, key, value) == Precision::Unordered {
                    return None;
                }
                vec![TermSpan::single(term)]
            }
            (Test::Like(like, text), _) if matches!(self.column.ty, Type::Text | Type::Ascii) => match like {
                Like::Whole => vec![single(text)?],
                Like::Prefix => {
                    let (start, _) = self.term(ty, text)?;
                    // No text has this byte.
                    vec![TermSpan { end: End::Before(followed_by(start.clone(), 0xff)), start }]
                }
                Like::Suffix | Like::Substring => {
                    pattern = Some((*like, self.analyzer.fold(ty, text)));
                    vec![TermSpan { start: Vec::new(), end: End::Open }]
                }
            },
            _ => return None,
        };

        if ty.any(&mut |part: &Type| *part == Type::Decimal) {
            spans.push(TermSpan::single(UNORDERED.to_vec()));
        }
        Some(Lookup { spans, pattern })
    }

    /// The type of the values that become terms. For entries it is the map's.
    fn indexed_type(&self) -> Option<&Type> {
        let ty = &self.column.ty;
        match self.target {
            IndexTarget::Column | IndexTarget::Full | IndexTarget::Entries => Some(ty),
            IndexTarget::Keys => ty.part(0),
            // The parts of a map alternate between keys and values; those of lists and sets are all alike.
            IndexTarget::Values => ty.part(1),
        }
    }

    fn entry_term(&self, term: &mut Vec<u8>, key: &Bytes, value: &Bytes) -> Precision {
        let map = &self.column.ty;
        let fold = |at: usize, part: &Bytes| self.analyzer.fold(map.part(at).unwrap_or(map), part);
        terms::of_entry(term, map, fold(0, key), fold(1, value))
    }

    /// The term of a value in a query, and whether it is exact.
    fn term(&self, ty: &Type, value: &Bytes) -> Option<(Vec<u8>, bool)> {
        let mut term = Vec::new();
        match terms::of_value(&mut term, ty, &self.analyzer.fold(ty, value)) {
            Precision::Unordered => None,
            precision => Some((term, precision == Precision::Exact)),
        }
    }

    /// A limit whose term is rounded counts as inclusive.
    fn range(&self, ty: &Type, lower: Option<&Limit>, upper: Option<&Limit>) -> Option<TermSpan> {
        let mut span = TermSpan { start: Vec::new(), end: End::Open };
        if let Some(Limit { value, inclusive }) = lower {
            let (term, is_exact) = self.term(ty, value)?;
            span.start = if is_exact && !inclusive { followed_by(term, 0) } else { term };
        }
        if let Some(Limit { value, inclusive }) = upper {
            let (term, is_exact) = self.term(ty, value)?;
            span.end = End::Before(if is_exact && !inclusive { term } else { followed_by(term, 0) });
        }
        Some(span)
    }
}

impl Lookup {
    /// Whether the entries of a term in one of the spans may match. A term that was cut always may.
    pub(crate) fn passes(&self, term: &[u8]) -> bool {
        term.len() >= TERM_BYTES_MAX || self.pattern.as_ref().is_none_or(|(like, text)| like.matches(term, text))
    }
}

impl TermSpan {
    pub(crate) fn single(term: Vec<u8>) -> TermSpan {
        TermSpan { start: term, end: End::AtStart }
    }

    pub(crate) fn starting_at(start: Vec<u8>) -> TermSpan {
        TermSpan { start, end: End::Open }
    }

    pub(crate) fn is_single(&self) -> bool {
        self.end == End::AtStart
    }

    /// Whether a term that is not before the start is in the span.
    pub(crate) fn reaches(&self, term: &[u8]) -> bool {
        match &self.end {
            End::AtStart => term == self.start.as_slice(),
            End::Before(end) => term < end.as_slice(),
            End::Open => true,
        }
    }
}

fn followed_by(mut term: Vec<u8>, byte: u8) -> Vec<u8> {
    term.push(byte);
    term
}

fn hash(column: &ColumnReader, target: IndexTarget, analyzer: Analyzer) -> u64 {
    let Analyzer { ignores_case, normalizes, folds_to_ascii, delimiter } = analyzer;
    let mut out = vec![TERMS_VERSION, u8::from(ignores_case), u8::from(normalizes), u8::from(folds_to_ascii)];
    out.extend(delimiter.map_or(u32::MAX, u32::from).to_le_bytes());
    out.extend(column.id.0.to_le_bytes());
    terms::put_escaped(&mut out, target.word().unwrap_or_default().as_bytes());
    put_shape(&mut out, &column.ty);

    if ignores_case || normalizes || folds_to_ascii {
        for (major, minor, update) in [char::UNICODE_VERSION, unicode_normalization::UNICODE_VERSION] {
            out.extend([major, minor, update]);
        }
    }
    fingerprint(&out) as u64
}

fn hash_of_codes(column: &ColumnReader) -> u64 {
    let mut out = b"codes".to_vec();
    out.push(CODES_VERSION);
    out.extend(column.id.0.to_le_bytes());
    out.extend((vector_bytes(&column.ty) as u32).to_le_bytes());
    fingerprint(&out) as u64
}

/// The size of a vector of floats.
fn vector_bytes(ty: &Type) -> usize {
    if let Type::Vector { dimension, .. } = ty { 4 * usize::from(*dimension) } else { 0 }
}

/// Appends the structure of a type to the input of a hash. A node that has not yet learned of a new field makes
/// different terms from the values that have it.
pub(super) fn put_shape(out: &mut Vec<u8>, ty: &Type) {
    out.push(ty.code());
    for part in ty.parts() {
        put_shape(out, part);
    }
    out.push(0);
}
