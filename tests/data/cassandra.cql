-- A schema in the spellings of Cassandra 2 to 5 and ScyllaDB. Every statement must apply.
CREATE KEYSPACE library WITH replication = {'class': 'org.apache.cassandra.locator.NetworkTopologyStrategy', 'dc1': '3'}
    AND durable_writes = true AND TABLETS = {'enabled': false};
CREATE SCHEMA IF NOT EXISTS annex WITH REPLICATION = { 'class' : 'SimpleStrategy', 'replication_factor' : 1 };
ALTER KEYSPACE annex WITH replication = {'class': 'NetworkTopologyStrategy', 'dc1': 1} AND durable_writes = false;
USE library;

CREATE TYPE shelf (room text, labels set<text>,);
ALTER TYPE IF EXISTS shelf ADD IF NOT EXISTS height int;
ALTER TYPE shelf RENAME IF EXISTS height TO tall AND width TO wide;

/* As Cassandra 5 describes a table. */
CREATE TABLE library.books (
    isbn text PRIMARY KEY,
    default boolean,
    keys int,
    title text,
    place frozen<shelf>,
    authors frozen<list<text>>,
    notes map<text, text>,
    topics set<text>
) WITH ID = 5bc52802-de25-35ed-aeab-188eecebb090
    AND additional_write_policy = '99p'
    AND allow_auto_snapshot = true
    AND bloom_filter_fp_chance = 7.5E-4
    AND caching = {'keys': 'ALL', 'rows_per_partition': 'NONE'}
    AND cdc = false
    AND comment = $$a reader's books; -- all of them$$
    AND compaction = {'class': 'org.apache.cassandra.db.compaction.UnifiedCompactionStrategy', 'max_sstables_to_compact': '64', 'scaling_parameters': 'T8, L10', 'target_sstable_size': '1GiB'}
    AND compression = {'chunk_length_in_kb': '16', 'class': 'org.apache.cassandra.io.compress.LZ4Compressor'}
    AND memtable = 'default'
    AND crc_check_chance = 1.0
    AND default_time_to_live = 0
    AND extensions = {}
    AND gc_grace_seconds = 7200
    AND incremental_backups = true
    AND max_index_interval = 2048
    AND memtable_flush_period_in_ms = 0
    AND min_index_interval = 128
    AND read_repair = 'BLOCKING'
    AND speculative_retry = '99p';
CREATE INDEX ON books (topics);
CREATE INDEX ON books (keys);
CREATE INDEX note_names ON books (KEYS(notes));
CREATE INDEX IF NOT EXISTS library.by_notes ON books (ENTRIES(notes)) USING 'legacy_local_table';
CREATE INDEX ON books (FULL(authors));
CREATE CUSTOM INDEX by_title ON library.books (title) USING 'org.apache.cassandra.index.sai.StorageAttachedIndex'
    WITH OPTIONS = {'case_sensitive': false};

// As ScyllaDB does.
CREATE TABLE library.loans (
    reader uuid,
    day date,
    isbn text,
    fee decimal,
    PRIMARY KEY (reader, day, isbn)
) WITH CLUSTERING ORDER BY (day DESC)
    AND caching = {'keys': 'ALL', 'rows_per_partition': 'ALL'}
    AND cdc = {'delta': 'full', 'enabled': 'false', 'postimage': 'false', 'preimage': 'false', 'ttl': '86400'}
    AND compaction = {'class': 'TimeWindowCompactionStrategy', 'compaction_window_size': 6, 'compaction_window_unit': 'HOURS'}
    AND compression = {'sstable_compression': 'org.apache.cassandra.io.compress.LZ4Compressor'}
    AND crc_check_chance = 1
    AND extensions = {'tombstone_gc': 0x0200}
    AND paxos_grace_seconds = 864000
    AND per_partition_rate_limit = {'max_reads_per_second': 100}
    AND tablets = {'min_tablet_count': '8'}
    AND tombstone_gc = {'mode': 'timeout', 'propagation_delay_in_seconds': '3600'};
CREATE INDEX by_fee ON library.loans((reader), fee) WITH gc_grace_seconds = 60;

-- As Cassandra 2.0 did.
CREATE COLUMNFAMILY "Cards" (
  key 'org.apache.cassandra.db.marshal.BytesType',
  column1 varchar,
  value blob,
  PRIMARY KEY ((key), column1),
) WITH
  caching='KEYS_ONLY' AND
  dclocal_read_repair_chance=0.100000 AND
  default_time_to_live='60' AND
  index_interval=128 AND
  read_repair_chance=0.000000 AND
  replicate_on_write='true' AND
  populate_io_cache_on_flush='false' AND
  speculative_retry='99.0PERCENTILE' AND
  compaction={'class': 'LeveledCompactionStrategy', 'sstable_size_in_mb': '160', 'tombstone_threshold': 0.2} AND
  compression={'sstable_compression': ''};
ALTER COLUMNFAMILY "Cards" ADD IF NOT EXISTS (value blob, owner text, old int, older int);
ALTER TABLE "Cards" DROP (old, older) USING TIMESTAMP 1700000000000000;
ALTER TABLE IF EXISTS "Cards" DROP IF EXISTS old;
ALTER TABLE "Cards" RENAME IF EXISTS column1 TO name AND column2 TO other;
ALTER TABLE "Cards" WITH gc_grace_seconds = 0 AND comment = 'old';
TRUNCATE COLUMNFAMILY "Cards";
DROP INDEX IF EXISTS none;
DROP COLUMNFAMILY IF EXISTS none;
DROP SCHEMA IF EXISTS none
