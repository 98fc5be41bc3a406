//! The types of a backup against those of the cluster.

use trefoil_model::{CreateType, Field, UserType};

use super::restore::after;
use super::*;

/// A state with `pair` of these fields, and `outer`, which holds a list of pairs.
fn state(keyspace: &str, fields: &[(&str, Type)]) -> ClusterState {
    let field = |(name, ty): &(&str, Type)| Field { name: (*name).to_owned(), ty: ty.clone() };
    let pair = UserType { fields: fields.iter().map(field).collect(), ..UserType::named(keyspace, "pair") };
    let element = Type::User { definition: UserType::named(keyspace, "pair").into(), frozen: true }.into();
    let pairs = field(&("pairs", Type::List { element, frozen: true }));
    let outer = UserType { fields: vec![pairs], ..UserType::named(keyspace, "outer") };
    let create = |definition| Entry::CreateType(CreateType { definition, if_not_exists: false });
    let entries = [create_keyspace(keyspace, &[]), create(pair), create(outer)];
    entries
        .iter()
        .zip(1..)
        .fold(initial_state(&seed(), Level::ONE).unwrap(), |state, (entry, index)| after(&state, index, entry))
}

/// The outcome for a backup with `ks.pair (a int, b int)`.
fn check(keyspace: &str, fields: &[(&str, Type)]) -> std::result::Result<Vec<String>, String> {
    let backup = state("ks", &[("a", Type::Int), ("b", Type::Int)]);
    let types: Vec<UserType> = backup.schema().types().map(|known| UserType::clone(known)).collect();
    state(keyspace, fields).schema().check_restored_types(&types).map_err(|refusal| refusal.to_string())
}

fn ints<'a>(names: &[&'a str]) -> Vec<(&'a str, Type)> {
    names.iter().map(|name| (*name, Type::Int)).collect()
}

#[test]
fn fields_that_moved_went_or_changed_their_type_are_refused() {
    let cases = [
        (ints(&["b", "a"]), "field a is at position 1 in the backup and at 2 here"),
        (ints(&["new", "a", "b"]), "field a is at position 1 in the backup and at 2 here"),
        (ints(&["a", "new", "b"]), "field b is at position 2 in the backup and at 3 here"),
        (ints(&["b", "new"]), "field b is at position 2 in the backup and at 1 here"),
        (ints(&["a"]), "field b of the backup is missing here"),
        (vec![("a", Type::Int), ("b", Type::Text)], "field b is int in the backup and text here"),
    ];
    for (fields, expected) in cases {
        let refusal = check("ks", &fields).unwrap_err();
        assert!(refusal.starts_with(&format!("type ks.pair: {expected}")), "{refusal}");
        assert!(refusal.contains("trefoil backup export"), "{refusal}");
    }
}

#[test]
fn added_fields_pass_and_renamed_ones_are_reported() {
    assert_eq!(check("ks", &ints(&["a", "b"])), Ok(Vec::new()));
    assert_eq!(check("ks", &ints(&["a", "b", "c"])), Ok(Vec::new()));
    assert_eq!(check("other", &ints(&["b", "a"])), Ok(Vec::new()), "a type of another keyspace");
    let warning = "type ks.pair: field a of the backup is restored as x, the field at the same position";
    assert_eq!(check("ks", &ints(&["x", "b"])), Ok(vec![warning.to_owned()]));
}
