//! Names every public item of the first release of `trefoil_server`. If one is removed or moved without an alias in
//! `src/compat.rs`, this file no longer compiles. Do not edit the lists to make it compile.

use trefoil::model::{KeyspaceId, Vnode};

/// Items of a module, or variants of an enum.
macro_rules! importable {
    ($($($path:ident)::+ { $($name:ident),* })*) => {$(
        const _: () = {
            #[allow(unused_imports, reason = "the import is the test")]
            use trefoil_server::$($path)::+::{$($name),*};
        };
    )*};
}

macro_rules! fields {
    ($($($path:ident)::+ { $($name:ident),* })*) => {$(
        const _: fn(&trefoil_server::$($path)::+) = |value| { $(let _ = &value.$name;)* };
    )*};
}

/// Methods and constants of a type.
macro_rules! associated {
    ($($($path:ident)::+ { $($name:ident),* })*) => {$(
        const _: fn() = || {
            type Owner = trefoil_server::$($path)::+;
            $(let _ = Owner::$name;)*
        };
    )*};
}

macro_rules! trait_methods {
    ($($($path:ident)::+ { $($name:ident),* })*) => {$(
        const _: () = {
            fn _name_all<T: trefoil_server::$($path)::+>() { $(let _ = T::$name;)* }
        };
    )*};
}

importable! {
    allocator { keep_freed_memory }
    allocator::shelf { Allocator, Open, open }
    backup { Archive, BackupSettings, Bucket, Counts, Crew, End, JobError, NewJob, PartProgress, Standing, States, run }
    birth { BirthConfig, BirthError, Desk, InitialMember, enter, introduction_again }
    ceiling { CeilingFile, keep_raised }
    clock { after, lately, now, thread_cpu, tick, wall_us }
    config {
        BackupConfig, ClusterConfig, CompactionConfig, Config, ConfigError, GuardrailsConfig, HintsConfig, LimitsConfig,
        LogConfig, LogFormat, MemberConfig, NodeConfig, Problem, ReplicationConfig, ScrubConfig, SnapshotsConfig,
        StorageConfig
    }
    coordinate {
        Admission, AnswerQueue, Answers, CounterTurns, Guardrail, Guardrails, Incoming, Kind, Lane, LaneHandle,
        LanePostman, Limits, Naming, NoStamp, Reply, Shared
    }
    dev { DevError, DevOptions, run }
    foreground { Foreground }
    hints { Action, Ground, HintSettings, Hints, Postman, TargetStatus }
    http { Condition, Health, Look, Render, Trouble, ask_health, serve }
    huge_pages { choose }
    metadata_log { ENTRY_BYTES_MAX, MetadataLog, ProposeError, Proposed, RaftLog, Timing, voters }
    metadata_log::foreign { Decoder, EXACT, FORGIVING }
    metrics {
        guardrail_refusal, guardrail_warning, install, read_cost, read_differs, read_repair, read_speculated,
        read_speculation_won, render, request
    }
    node { AddressBook, Node, NodeSettings, StartError }
    peer_rpc { CallError, PeerRpc }
    peers {
        Caller, ITEM_BYTES_MAX, Link, LinkEvents, OutgoingReplies, PROTOCOL_MAX, PROTOCOL_MIN, PeerClient, PeerEvents,
        PeerService, Peers, ReplyQueue, epoch_from_proto, epoch_to_proto, run_link
    }
    priority { Behind, step_back }
    replica {
        Arrivals, CompactionSettings, Completion, Completions, Judgement, NOT_WHOLE, Outcome, Refusal, Replica,
        ScrubSettings, TOO_LATE, Ticket, WriteJob, judge, refusal
    }
    replication {
        Counts, HeardClocks, Intake, Other, Peering, Replication, ReplicationSettings, Summary, WithoutOthers, age_s,
        run
    }
    replication::greeting { answer_while_starting, greet, learn_metadata, take_in }
    replication::wanted { decode, encode }
    restore::share { Buckets, Ground, Notes, OfS3, Order, Shares }
    runtime { Sockets, ThreadRuntime, accept }
    serve { ServeError, StopWhen, serve }
    service { Control, client_routes, compare_lost }
    signal { StopSignals }
    backup::JobError { Bucket, Unknown, Over }
    backup::Bucket { At, Given }
    birth::BirthError { NotListed, Different, Turned, Refused, Core }
    config::LogFormat { Text, Json }
    config::Problem { Unreadable, Syntax, Value, Missing, Unknown }
    coordinate::Guardrail { Value, Row, Key, Tombstones, Ranges, Batch, Tables, Columns }
    coordinate::NoStamp { Behind, Soon, Ceiling, Stuck }
    coordinate::Kind { Mutate, Batch, Read, Increment }
    coordinate::Reply { Unary, Pipe, Peer, Part }
    dev::DevError { Shape, Ports, Taken, BucketTaken, Io, Ended, Slow, Unclean, Demo, Schema, Lost }
    hints::Action { Tell, Pause, Resume, Drop }
    http::Condition { Starting, Serving, Stopping }
    metadata_log::ProposeError { Refused, Unavailable, Unknown, TooLarge }
    node::StartError { Listen, Birth, Core, Backup, Thread }
    peer_rpc::CallError { NotSent, Lost, Refused }
    priority::Behind { Short, Long }
    replica::Outcome { Written, Read, Synced, Failed }
    replica::Judgement { Apply, Received, TooLate, NotWhole }
    replication::WithoutOthers { Wait, Start }
    serve::StopWhen { Signalled, InputEnds }
    serve::ServeError { Config, Process, Http, Start, Stop, Hurried }
}

fields! {
    backup::Counts { files, file_bytes, pieces, piece_bytes, failures, gaps, complete, failed }
    backup::NewJob { name, tag, scope }
    backup::End { number, to, told }
    backup::PartProgress { stage, trouble, files, files_done, bytes, bytes_done }
    backup::BackupSettings { bucket, log_every, closed_behind, every, keep_days, keep_count, absent_after, give_up }
    backup::Standing { rpo, rpo_max, newest_age, newest_age_max, up, files_waiting, troubles, gaps }
    birth::BirthConfig { cluster, vnode_bits, peer_address, client_address, zone, initial_members }
    birth::InitialMember { address, zone }
    config::Config {
        cluster, node, storage, compaction, scrub, replication, snapshots, hints, backup, limits, guardrails, log
    }
    config::ClusterConfig { name, vnodes, initial_members }
    config::MemberConfig { address, zone }
    config::NodeConfig { data_dir, zone, client_address, peer_address, http_address, runtimes }
    config::StorageConfig { segment_mib, log_kept_mib, memtable_mib, cache_mib, huge_pages }
    config::CompactionConfig { threads, mib_per_s }
    config::ScrubConfig { every_days, mib_per_s }
    config::ReplicationConfig { report_ms, closed_behind_s, purge_after_s, fetch_mib_per_s, start_alone }
    config::SnapshotsConfig { before_drop, dropped_kept_days, dropped_kept_most }
    config::HintsConfig { mib_per_node, window_s, kept_s, mib_per_s, queue_mib }
    config::LimitsConfig {
        requests_in_flight, request_mib_in_flight, timeout_default_ms, timeout_max_ms, page_rows_default,
        page_kib_default, mutation_mib_max
    }
    config::GuardrailsConfig {
        value_kib_warn, value_kib_max, row_kib_warn, row_kib_max, key_bytes_warn, partition_mib_warn,
        partition_rows_warn, tombstones_warn, tombstones_max, ranges_max, batch_mutations_warn, batch_mutations_max,
        batch_kib_warn, tables_max, tables_per_keyspace_max, columns_max
    }
    config::LogConfig { level, format }
    config::ConfigError { file, problem }
    config::BackupConfig {
        endpoint, region, bucket, prefix, path_style, log_every_s, every_h, keep_days, keep_count, mib_per_s,
        requests_at_once, attempt_s, absent_after_s, give_up_s
    }
    coordinate::Limits { timeout_default, timeout_max, page_rows_default, page_bytes_default, mutation_bytes_max }
    coordinate::Shared {
        identity, cluster, peers, replica, naming, replication, admission, limits, guardrails, hints, counters, archive,
        dropped_out, incarnation
    }
    coordinate::Incoming { operation, bytes, timeout, reply }
    coordinate::Guardrails {
        value_bytes_warn, value_bytes_max, row_bytes_warn, row_bytes_max, key_bytes_warn, partition_bytes_warn,
        partition_rows_warn, tombstones_warn, tombstones_max, ranges_max, batch_mutations_warn, batch_mutations_max,
        batch_bytes_warn, tables_max, tables_per_keyspace_max, columns_max
    }
    dev::DevOptions { dir, zones, nodes_per_zone, port, demo }
    hints::HintSettings { bytes_max, window_s, kept_s, bytes_per_s, queue_bytes }
    hints::Ground { vfs, directory, owner, postman }
    hints::TargetStatus {
        pending_bytes, oldest_us, is_paused, is_reachable, written, delivered, expired, too_late, unacceptable,
        refused_bytes, refused_age, refused_disk, damaged_files, dropped_bytes
    }
    http::Trouble { fatal, warnings }
    metadata_log::Proposed { epoch, applied }
    metadata_log::Timing { heartbeat, election_min, election_max, pull, birth_retry }
    node::NodeSettings {
        data_directory, peer_address, client_address, birth, store, compaction, scrub, replication, limits, guardrails,
        hints, backup, admission, lanes
    }
    peers::Link { node }
    peers::Caller { cluster, node }
    replica::Ticket { lane, id }
    replica::Completion { id, outcome }
    replica::WriteJob { record, durability, deadline, ticket }
    replica::CompactionSettings { threads, bytes_per_s }
    replica::ScrubSettings { period_s, bytes_per_s }
    replication::ReplicationSettings { report, closed_behind, purge_after, fetch_bytes_per_s, without_others }
    replication::Counts { reports, report_bytes, slices_told, too_late, fetched, compared_bytes, adopted, rebuilt }
    replication::Other { vnodes, silent, lacks, reported }
    replication::Summary {
        vnodes, vnodes_behind, holes, vnodes_withdrawn, vnodes_not_read, vnodes_from_less, unknown, unpurged, lag_s,
        purge_lag_s, others, worst
    }
    replication::Peering { shared, lane, rpc, log, intake, foreground }
    restore::share::Ground { vfs, directory, store, node, runtime, buckets, foreground }
    restore::share::Notes { order, is_done, vnodes, logs, copies }
    restore::share::Order { location, cluster, backup, through, tables, bytes_per_s }
}

associated! {
    backup::Archive {
        counts, drop_part, end, index, intents, learned, location, open, part, part_progress, rpo_max, settings,
        standing, stop, traffic
    }
    backup::Crew { answer, archive, begin, new, tell_parts }
    backup::PartProgress { failing_for }
    backup::States { open }
    backup::Standing { is_behind }
    birth::Desk { handle, log, new }
    ceiling::CeilingFile { new, read, write }
    config::Config { backup_of_nodes, load, of_member, parse, store, to_toml }
    config::CompactionConfig { of_threads }
    config::ScrubConfig { of_thread }
    config::ReplicationConfig { of_nodes }
    config::HintsConfig { bounds }
    config::LimitsConfig { admission, of_requests }
    config::GuardrailsConfig { of_requests }
    config::BackupConfig { location, of_nodes, to }
    coordinate::Shared { hello, storage_failure }
    coordinate::Lane {
        add_link, begin, complete, give_up_writes, keep_deadlines, linked, new, ping_all, report, serve, serves_nobody,
        shared, take_found
    }
    coordinate::Admission { admit, bytes, close, new, requests }
    coordinate::Guardrail { ALL, name }
    coordinate::Guardrails { check_schema, of_reads }
    coordinate::LanePostman { new }
    coordinate::Naming {
        ceiling_not_raised, ceiling_raised, ceiling_wanted, closable, new, observe, obstacle, seen, turn
    }
    coordinate::AnswerQueue { end, open, push }
    coordinate::Kind { name, of }
    coordinate::Reply { send }
    foreground::Foreground { give_way, new }
    hints::Hints { ask, keep, new, outcome, refused_queue, start, status, stop }
    hints::TargetStatus { oldest_s, refused }
    http::Health { condition, set, starting }
    metadata_log::RaftLog { dropped_out, furthest }
    node::NodeSettings { new }
    node::Node { shared, start, stop }
    peers::Peers {
        alive, behind, changes, connected, disconnected, epoch_of, fault, heard, heartbeat, new, own_clock_off, refresh,
        refused, told, views, wall_us
    }
    peers::Link { in_flight, new, ping, report, send }
    peers::ReplyQueue { open, send }
    peers::PeerClient { call }
    replica::Replica {
        compact, flush, queued_reads, queued_writes, read, scrub_status, start, stop, storage_failure, store, submit,
        sync, tables_changed
    }
    replication::Replication {
        accept_loss, answer_greeting, counts, found, is_whole, known_through, new, on_report, status, summaries,
        waiting, whereabouts
    }
    replication::HeardClocks { of, open }
    replication::Intake { new }
    replication::Peering { page, take_given }
    restore::share::Shares { begin, end, look, new, stop }
    restore::share::Notes { decode, encode }
    restore::share::Order { message, read }
    runtime::ThreadRuntime { handle, serve, start_behind, start_lane }
    service::Control { answer, answer_greeting, new, share }
    signal::StopSignals { next_signal, take_over }
}

trait_methods! {
    hints::Postman { can_reach, send }
    metadata_log::MetadataLog { me, leader, state, watch, propose, heard, handle, shutdown }
    peer_rpc::PeerRpc { call, call_address }
    peers::LinkEvents { replies, lost, hello }
    peers::PeerEvents { operations, told, reported, call, hello, cluster, is_member }
    replica::Arrivals { published, judge, takes, withholds }
    restore::share::Buckets { open }
}

fn _peer_service<E: trefoil_server::peers::PeerEvents>() {
    let _ = trefoil_server::peers::PeerService::<E>::new;
}

// Generic methods can be named only in a call.
const _: fn(&trefoil_server::coordinate::Shared, &std::sync::Arc<trefoil_server::coordinate::Lane>) = |shared, lane| {
    drop(shared.archive.as_ref().map(|archive| archive.change(uuid::Uuid::nil(), |_| true)));
    drop(shared.replication.told(0, (KeyspaceId(0), Vnode(0)), Default::default));
    lane.begin_together([]);
};
const _: fn(&trefoil_server::replication::HeardClocks) = |heard| drop(heard.learn([]));

// `Allocator` is a unit struct that can be installed as the global allocator.
const _: &dyn std::alloc::GlobalAlloc = &trefoil_server::allocator::shelf::Allocator;
