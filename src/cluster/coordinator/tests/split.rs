//! Repair mutations that are too large for one log record.

use bytes::Bytes;
use proptest::prelude::*;
use trefoil_model::codec::mutation::{decode_mutation, encode_mutation};
use trefoil_model::{Cell, CellKind, ColumnId, Complex, Direction, Mutation, Row, Slice, Timestamp};

use crate::coordinator::split::split;
use crate::naive::{Naive, any_mutation, rows};

fn encoded(mutation: &Mutation) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode_mutation(mutation, &mut bytes);
    bytes
}

proptest! {
    #[test]
    fn pieces_are_valid_and_have_the_effect_of_the_whole(mutation in any_mutation(1, 8), bytes_max in 1..600usize) {
        let (mut whole, mut pieced) = (Naive::default(), Naive::default());
        whole.apply(&mutation);
        let empty = encoded(&Mutation::new(mutation.table, mutation.key.clone())).len();
        for piece in split(mutation, bytes_max).iter().rev() {
            let bytes = encoded(piece);
            // No generated cell takes 300 bytes.
            prop_assert!(bytes.len() - empty <= bytes_max.max(300));
            decode_mutation(bytes.into()).unwrap();
            pieced.apply(piece);
        }
        let all = [Slice::all()];
        prop_assert_eq!(pieced.scan(&all, Direction::Forward), whole.scan(&all, Direction::Forward));
    }
}

#[test]
fn the_cells_of_one_write_stay_in_one_piece() {
    // Three writes of two elements each; their paths interleave.
    let element = |path: u8| {
        let cell = Cell { timestamp: Timestamp(i64::from(path % 3)), kind: CellKind::Live(vec![0; 1_000].into()) };
        (Bytes::from(vec![path]), cell)
    };
    let map = Complex::of(None, (0..6).map(element)).unwrap();
    let mutation = rows(0, [(1, Row { complex: vec![(ColumnId(7), map)], ..Row::default() })]);
    let paths = |bytes_max| -> Vec<Vec<u8>> {
        let paths = |piece: &Mutation| piece.rows[0].1.complex[0].1.cells.iter().map(|(path, _)| path[0]).collect();
        split(mutation.clone(), bytes_max).iter().map(paths).collect()
    };
    assert_eq!(paths(7_000), [[0, 1, 2, 3, 4, 5]]);
    assert_eq!(paths(3_500), [[0, 3], [1, 4], [2, 5]]);
    assert_eq!(paths(1_500), [[0], [3], [1], [4], [2], [5]], "a write that fits no piece is split too");
}
