//! Lists of partitions: their contents, and the requests that they take.

use trefoil_model::codec::mutation::encode_mutation;

use super::*;

/// The keys that the history writes, one that was purged, and `unused` others.
fn keys(unused: usize) -> Vec<PartitionKey> {
    let written = (0..40).map(|number| format!("key {number}")).chain(["gone".to_owned()]);
    let names = written.chain((0..unused).map(|number| format!("unused {number}")));
    let sorted: BTreeSet<PartitionKey> = names.map(|name| PartitionKey::from_bytes(name.into())).collect();
    sorted.into_iter().collect()
}

/// The fragments of these partitions, and the number of log chunks that were fetched for them.
fn read(world: &World, at: Stamp, keys: Vec<PartitionKey>, run_bytes: u64) -> (Vec<Fragment<EncodedRow>>, usize) {
    let store = Arc::new(Faulty::new(world.bucket.clone(), |_, _| None));
    let repository = Repository::new(store.clone(), CLUSTER);
    let moment = Arc::new(world.runtime.block_on(repository.moment_of(&Wanted::All, When::At(at), None)).unwrap());
    let table = TableAt::new(&repository, &moment, (world.table.keyspace, TABLE), world.runtime.handle().clone());
    store.take_calls();
    let (count, mut reader) = (keys.len(), PartitionReader::new(Arc::new(table), keys));
    reader.run_bytes = run_bytes;
    let (mut fragments, mut partitions) = (Vec::new(), 0);
    loop {
        let group = reader.next_group(&|| Ok(())).unwrap();
        if group.is_empty() {
            assert_eq!(partitions, count);
            return (fragments, store.take_calls().iter().filter(|(_, key)| key.contains("log/")).count());
        }
        partitions += group.len();
        fragments.extend(group.iter().flat_map(|partition| all(partition.read().unwrap())));
    }
}

#[test]
fn listed_partitions_are_their_history_in_any_number_of_runs() {
    for seed in 0..3 {
        let world = world(seed, 200);
        for at in [world.manifest.cut, Stamp(BASE + 170 * STEP)] {
            for run_bytes in [1, 3_000, 1 << 20] {
                let (found, _) = read(&world, at, keys(30), run_bytes);
                assert_eq!(found, world.expected(at, TokenRange::ALL), "seed {seed} at {at:?} in runs of {run_bytes}");
            }
        }
    }
}

#[test]
fn the_logs_are_read_once_however_many_keys_there_are() {
    let (world, at) = (world(1, 200), Stamp(BASE + 170 * STEP));
    let (few, many) = (read(&world, at, keys(300), 1 << 20), read(&world, at, keys(3_000), 1 << 20));
    assert!(few.1 > 0);
    assert_eq!(few, many);
}

#[test]
fn a_listed_partition_has_the_part_of_an_open_batch() {
    let (world, at) = (world(1, 200), Stamp(BASE + 170 * STEP));
    let key = PartitionKey::from_bytes(Bytes::from_static(b"only in a batch"));
    let mut part = Vec::new();
    encode_mutation(&Mutation { key: key.clone(), ..mutation(&mut Random(1), &world.table, at.0) }, &mut part);
    let moment = world.runtime.block_on(world.repository.moment_of(&Wanted::All, When::At(at), None)).unwrap();
    let (place, runtime) = ((world.table.keyspace, TABLE), world.runtime.handle().clone());
    let mut table = TableAt::new(&world.repository, &Arc::new(moment), place, runtime);
    table.batch_parts = vec![part.into()];
    let group = PartitionReader::new(Arc::new(table), vec![key]).next_group(&|| Ok(())).unwrap();
    assert!(!all(group[0].read().unwrap()).is_empty());
}
