//! Chunked objects: intact through node failures, published atomically, and removed without a trace.

use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex, sink};
use tokio::process::{Child, Command};
use trefoil_client::recipes::{Objects, RecipeError};

use super::{has_rows, start};
use crate::cluster::Cluster;
use crate::restore_refusals::expect;
use crate::soak;
use crate::wait::until;

/// The peak memory of `trefoil object`, whatever the object's size.
const MEMORY_MAX_BYTES: u64 = 160 << 20;

fn spawn(cluster: &Cluster, words: &str) -> Child {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_trefoild")).with_file_name("trefoil"));
    command.args(words.split(' ')).env("TREFOIL_ENDPOINT", cluster.seeds()).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap()
}

fn peak_memory_bytes(child: &Child) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.id().unwrap())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().strip_suffix(" kB").unwrap().parse::<u64>().unwrap() << 10
}

async fn content(objects: &Objects, name: &str) -> Option<Vec<u8>> {
    let mut content = Vec::new();
    objects.get(name, &mut content).await.unwrap().map(|_| content)
}

/// Kills a node after a third of a transfer, and restarts it after two thirds.
async fn restart_midway(cluster: &mut Cluster, node: u32, at: u64, total: u64) {
    if at == total / 3 {
        cluster.kill(node);
    } else if at == total * 2 / 3 {
        cluster.start_one(node).await;
        cluster.settled().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_object_keeps_its_sha256_in_bounded_memory_while_nodes_restart() {
    let mib = soak::count("mib", 18).max(6);
    let (mut cluster, _, recipes) = start().await;
    let objects = Objects::new(&recipes);
    objects.create_tables().await.unwrap();
    objects.put("large", &b"previous"[..]).await.unwrap();

    let mut put = spawn(&cluster, "object put app large - --json");
    let (mut input, mut random) = (put.stdin.take().unwrap(), StdRng::seed_from_u64(1));
    let (mut block, mut written) = (vec![0; 1 << 20], Sha256::new());
    for at in 0..mib {
        restart_midway(&mut cluster, 1, at, mib).await;
        random.fill_bytes(&mut block);
        written.update(&block);
        input.write_all(&block).await.unwrap();
        if at % (mib / 6) == 0 {
            assert_eq!(content(&objects, "large").await.unwrap(), b"previous");
        }
    }
    drop(input);
    let output = put.wait_with_output().await.unwrap();
    assert!(output.status.success());
    let (summary, written) = (serde_json::from_slice::<serde_json::Value>(&output.stdout).unwrap(), written.finalize());
    assert_eq!((&summary["bytes"], &summary["sha256"]), (&(mib << 20).into(), &hex(&written).into()));

    let mut get = spawn(&cluster, "object get app large");
    let (mut output, mut read) = (get.stdout.take().unwrap(), Sha256::new());
    let mut peaks = [summary["peak_memory_bytes"].as_u64().unwrap(), 0];
    for at in 0..mib {
        restart_midway(&mut cluster, 2, at, mib).await;
        peaks[1] = peak_memory_bytes(&get);
        output.read_exact(&mut block).await.unwrap();
        read.update(&block);
    }
    assert_eq!(output.read(&mut block).await.unwrap(), 0);
    assert!(get.wait().await.unwrap().success());
    assert_eq!(read.finalize(), written);
    println!("{mib} MiB; peak memory of put and get in MiB: {:?}", peaks.map(|bytes| bytes >> 20));
    assert!(peaks.iter().all(|peak| *peak < MEMORY_MAX_BYTES), "{peaks:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_see_complete_versions_while_writers_replace_them() {
    let (_cluster, _, recipes) = start().await;
    let objects = Objects::new(&recipes).chunk_bytes(1_024);
    objects.create_tables().await.unwrap();
    // Every byte of a version also gives its length.
    let version = |number: u8| vec![number; 700 * usize::from(number)];
    objects.put("hot", &version(1)[..]).await.unwrap();
    let is_done = AtomicBool::new(false);
    let writers = async {
        let (objects, version) = (&objects, &version);
        let writer = |first: u8| async move {
            for number in first..first + 4 {
                objects.put("hot", &version(number)[..]).await.unwrap();
            }
        };
        join_all([2, 6, 10].map(writer)).await;
        is_done.store(true, Ordering::Relaxed);
    };
    let reader = async {
        while !is_done.load(Ordering::Relaxed) {
            let found = content(&objects, "hot").await.unwrap();
            assert!(found == version(found[0]), "a mixed or partial object of {} bytes", found.len());
            assert_eq!(objects.clean_all().await.unwrap(), 0, "a version in use was removed");
        }
    };
    tokio::join!(writers, reader);
    assert!([5, 9, 13].contains(&content(&objects, "hot").await.unwrap()[0]));

    // Around the end of a chunk, and beyond the first reservation of chunk numbers.
    for length in [0, 1, 1_023, 1_024, 1_025, 130 * 1_024] {
        let bytes: Vec<u8> = (0..length).map(|at| (at % 251) as u8).collect();
        assert_eq!(objects.put("edge", &bytes[..]).await.unwrap().length, length);
        assert!(content(&objects, "edge").await.unwrap() == bytes, "{length} bytes");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn old_versions_and_abandoned_uploads_are_removed() {
    let (_cluster, client, recipes) = start().await;
    let objects = Objects::new(&recipes).chunk_bytes(1_024).grace(Duration::from_secs(1));
    objects.create_tables().await.unwrap();
    let old = objects.put("a", &[1; 3_000][..]).await.unwrap();
    objects.put("a", &[2; 2_000][..]).await.unwrap();
    let cleaned_to = async |expected: usize| {
        until("the garbage is removed", async || {
            objects.clean_all().await.map_err(|error| error.to_string())?;
            let count = client.select("app.recipe_chunks").all().await.map_err(|error| error.to_string())?.len();
            if count == expected { Ok(()) } else { Err(format!("{count} chunks")) }
        })
        .await;
    };
    cleaned_to(2).await;
    assert!(matches!(objects.download(&old, sink()).await, Err(RecipeError::Unreadable { .. })));

    // An uploader pauses after four chunks, and wakes up after the cleanup.
    let uploaders = [2, 4, 8, 16].map(|seconds| objects.clone().lease(Duration::from_secs(seconds)));
    let mut uploaders = uploaders.iter();
    let (mut input, upload) = loop {
        let uploader = uploaders.next().expect("every lease ended before four chunks were written");
        let (mut input, source) = duplex(1 << 16);
        input.write_all(&[3; 4 * 1_024]).await.unwrap();
        let mut upload = Box::pin(uploader.put("a", source));
        tokio::select! {
            // A stall has ended the lease too early.
            result = &mut upload => assert!(matches!(result, Err(RecipeError::Expired { .. })), "{result:?}"),
            () = has_rows(&client, "app.recipe_chunks", 6) => break (input, upload),
        }
        cleaned_to(2).await;
    };
    cleaned_to(2).await;
    input.write_all(&[3; 4 * 1_024]).await.unwrap();
    drop(input);
    assert!(matches!(upload.await, Err(RecipeError::Expired { .. })));
    cleaned_to(2).await;
    assert_eq!(content(&objects, "a").await.unwrap(), [2; 2_000]);

    assert!(objects.delete("a").await.unwrap());
    assert!(!objects.delete("a").await.unwrap());
    assert_eq!(content(&objects, "a").await, None);
    cleaned_to(0).await;
    objects.clean_all().await.unwrap();
    has_rows(&client, "app.recipe_objects", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_command_line_copies_files_exactly_and_keeps_them_when_a_chunk_is_damaged() {
    let (cluster, client, recipes) = start().await;
    let directory = tempfile::tempdir().unwrap();
    let [source, copy] = ["source", "copy.gz"].map(|name| directory.path().join(name).display().to_string());
    let bytes: Vec<u8> = (0..=255).cycle().take(5_000).collect();
    std::fs::write(&source, &bytes).unwrap();
    let sha256 = hex(&Sha256::digest(&bytes));
    expect(&cluster, &format!("object put app a/b {copy}"), 1, &["cannot read", "copy.gz"]).await;
    expect(&cluster, &format!("object put nowhere a/b {source}"), 1, &["nowhere"]).await;
    expect(&cluster, &format!("object put app a/b {source} --grace 1ms"), 2, &["grace period"]).await;
    expect(&cluster, &format!("object put app a/b {source} --chunk-kib 2"), 0, &[&sha256]).await;
    expect(&cluster, &format!("object get app a/b {copy} --local"), 0, &[&sha256]).await;
    assert_eq!(std::fs::read(&copy).unwrap(), bytes);

    let version = Objects::new(&recipes).manifest("a/b").await.unwrap().unwrap().version;
    let chunk = client.update("app.recipe_chunks").key("version", version).key("number", 1);
    chunk.value("data", &[0_u8; 2_048][..]).send().await.unwrap();
    expect(&cluster, &format!("object get app a/b {copy}"), 1, &["do not match the SHA-256"]).await;
    assert_eq!(std::fs::read(&copy).unwrap(), bytes);

    expect(&cluster, "object delete app a/b --grace 0s", 0, &["deleted"]).await;
    expect(&cluster, "object get app a/b", 1, &["there is no object \"a/b\""]).await;
    has_rows(&client, "app.recipe_chunks", 0).await;
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
