//! Selections from encoded rows.

use proptest::prelude::*;

use super::arbitrary::row;
use crate::codec::EncodedRow;
use crate::codec::row::select::{Selector, decode_selected, put_selected};
use crate::{ColumnId, Row};

/// Each bit stands for some columns, and for some paths.
#[derive(Debug)]
struct Mask(u8, u8);

impl Selector for Mask {
    fn wants_column(&self, column: ColumnId) -> bool {
        self.0 >> (column.0 % 8) & 1 == 1
    }

    fn wants_element(&self, _: ColumnId, path: &[u8]) -> bool {
        self.1 >> (path.iter().fold(path.len(), |sum, byte| sum + usize::from(*byte)) % 8) & 1 == 1
    }
}

proptest! {
    #[test]
    fn a_selection_equals_that_of_the_decoded_row(mut row in row(), mut decoded in row(), bits in any::<(u8, u8)>()) {
        let (encoded, mask) = (EncodedRow::encode(&row), Mask(bits.0, bits.1));
        row.cells.retain(|(column, _)| mask.wants_column(*column));
        row.complex.retain(|(column, _)| mask.wants_column(*column));
        for (column, complex) in &mut row.complex {
            complex.cells.retain(|(path, _)| mask.wants_element(*column, path));
        }
        decode_selected(encoded.bytes(), encoded.bytes(), &mask, &mut decoded).unwrap();
        prop_assert_eq!(&decoded, &row);

        row.complex.retain(|(_, complex)| !complex.is_empty());
        let expected = if row == Row::default() { Vec::new() } else { EncodedRow::encode(&row).bytes().to_vec() };
        let mut selected = Vec::new();
        put_selected(&mut selected, encoded.bytes(), &mask).unwrap();
        prop_assert_eq!(selected, expected);
    }
}
