//! How an index transforms text before it is compared.

use bytes::Bytes;
use smallvec::SmallVec;
use trefoil_model::{Index, Type};
use unicode_normalization::UnicodeNormalization;
use unicode_normalization::char::is_combining_mark;

/// The text options of an index. The default changes nothing, and no analyzer changes a value that is not text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct Analyzer {
    /// Text is compared in lower case.
    pub ignores_case: bool,
    /// Text is compared in Unicode's normalization form C.
    pub normalizes: bool,
    /// Characters are replaced by their ASCII equivalents, if they have any.
    pub folds_to_ascii: bool,
    /// Stored text is split at this character, and matches if any piece does.
    pub delimiter: Option<char>,
}

impl Analyzer {
    /// The analyzer that the options of a storage-attached or SASI index describe.
    pub fn of(index: &Index) -> Analyzer {
        let is_set = |name: &str| index.has_option(name, "true");
        let ignores_case = index.has_option("case_sensitive", "false");
        match index.analyzer_class().as_deref() {
            Some("delimiteranalyzer") => {
                let delimiter = index.options.get("delimiter").and_then(|text| text.chars().next());
                Analyzer { delimiter: delimiter.or(Some(',')), ..Analyzer::default() }
            }
            Some("nontokenizinganalyzer") => Analyzer {
                ignores_case: ignores_case || is_set("normalize_lowercase") || is_set("normalize_uppercase"),
                ..Analyzer::default()
            },
            _ if index.is_sasi() => Analyzer::default(),
            _ => Analyzer {
                ignores_case,
                normalizes: is_set("normalize"),
                folds_to_ascii: is_set("ascii"),
                delimiter: None,
            },
        }
    }

    /// Whether it leaves every value of `ty` as it is.
    pub fn is_identity(&self, ty: &Type) -> bool {
        *self == Analyzer::default() || !matches!(ty, Type::Text | Type::Ascii)
    }

    /// The pieces of a stored value that filters compare and indexes store. Splitting yields no empty pieces.
    pub fn pieces(&self, ty: &Type, value: &Bytes) -> SmallVec<Bytes, 1> {
        match self.delimiter {
            Some(delimiter) if !self.is_identity(ty) => {
                let text = String::from_utf8_lossy(value);
                text.split(delimiter).filter(|piece| !piece.is_empty()).map(|piece| self.fold_text(piece)).collect()
            }
            _ => SmallVec::from([self.fold(ty, value)]),
        }
    }

    /// The form of a query's value that the pieces are compared with. It is never split.
    pub fn fold(&self, ty: &Type, value: &Bytes) -> Bytes {
        if self.is_identity(ty) { value.clone() } else { self.fold_text(&String::from_utf8_lossy(value)) }
    }

    fn fold_text(&self, text: &str) -> Bytes {
        // By character: `str::to_lowercase` treats a final sigma specially, so a prefix would not fold to a prefix.
        let lower = |letter: char| letter.to_lowercase().map(|letter| if letter == 'ς' { 'σ' } else { letter });
        let mut text: String = if self.ignores_case { text.chars().flat_map(lower).collect() } else { text.to_owned() };
        if self.normalizes && !text.is_ascii() {
            text = text.nfc().collect();
        }
        if self.folds_to_ascii && !text.is_ascii() {
            text = to_ascii(&text);
        }
        text.into()
    }
}

/// Removes the accents of Latin letters and expands ligatures. Other scripts stay as they are.
fn to_ascii(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        let plain: Option<String> = std::iter::once(letter)
            .nfkd()
            .filter(|part| !is_combining_mark(*part))
            .map(|part| if part.is_ascii() { Some(part.to_string()) } else { spelling(part).map(str::to_owned) })
            .collect();
        match plain {
            Some(plain) if !plain.is_empty() => out.push_str(&plain),
            _ => out.push(letter),
        }
    }
    out
}

/// The ASCII spelling of characters that Unicode does not decompose.
fn spelling(letter: char) -> Option<&'static str> {
    Some(match letter {
        'ß' => "ss",
        'ẞ' => "SS",
        'æ' => "ae",
        'Æ' => "AE",
        'œ' => "oe",
        'Œ' => "OE",
        'ø' => "o",
        'Ø' => "O",
        'đ' | 'ð' => "d",
        'Đ' | 'Ð' => "D",
        'þ' => "th",
        'Þ' => "TH",
        'ł' => "l",
        'Ł' => "L",
        'ħ' => "h",
        'Ħ' => "H",
        'ŧ' => "t",
        'Ŧ' => "T",
        'ı' => "i",
        '‘' | '’' => "'",
        '“' | '”' | '«' | '»' => "\"",
        '‐' | '–' | '—' => "-",
        _ => return None,
    })
}
