// The JSON of server/src/api/http/console. Times are microseconds since 1970.

interface Session {
  /** `null` if the node does not authenticate. */
  role: string | null;
  may_monitor: boolean;
}

interface ChangeConsumer {
  name: string;
  /** Counted from 0. */
  part: number;
  parts: number;
  node: number;
  lag_ms: number;
  snapshots_left: number;
}

interface ChangeStream {
  table: string;
  kept_s: number;
  pending: boolean;
  disk_bytes: number;
  consumers: ChangeConsumer[];
}

interface Cluster {
  change_streams: ChangeStream[];
  name: string;
  answered_by: number;
  leader: number;
  now_us: number;
  nodes: Member[];
  plan: Plan | null;
  vnodes_to_rebuild: number;
  waiting: string | null;
  /** Whether the serving node hears no majority. */
  cut_off: boolean;
  links: Links;
}

interface Links {
  /** The nodes, or the zones of a large cluster. */
  groups: string[];
  /** By the observer's group, then by the peer's. */
  matrix: LinkSum[][];
  peers: PeerLinks[];
}

/** Directed links whose observers have reported. See PeerView in cluster.proto. */
interface LinkSum {
  links: number;
  heard: number;
  /** The longest among those that are heard. */
  round_trip_us: number | null;
  reconnects: number;
}

/** What the other nodes report of one node. */
interface PeerLinks {
  node: number;
  sum: LinkSum;
  unheard: LinkFinding;
  probation: LinkFinding;
}

/** The nodes that report a fault, and the cause that the first of them gives. */
interface LinkFinding {
  by: number[];
  cause: string;
}

/** A ring plan, with the number of vnodes in each phase. */
interface Plan {
  purpose: string;
  started_by: string;
  aborting: boolean;
  pending: number;
  copying: number;
  switching: number;
  done: number;
}

interface Member {
  id: number;
  region: string;
  zone: string;
  address: string;
  state: string;
  vnodes: number;
  alarms: { name: string; message: string }[];
  report: Resources | null;
  /** `null` also for a node of the first release. */
  activity: Activity | null;
}

interface Resources {
  version: string;
  commit: string;
  level_max: number;
  uptime_s: number;
  catching_up: { done: number; vnodes: number } | null;
  data_bytes: number;
  hint_bytes: number;
  disk_total_bytes: number | null;
  disk_free_bytes: number | null;
}

/** See NodeActivity in cluster.proto. */
interface Activity {
  uptime_us: number;
  cpu_us: number;
  reads: number;
  writes: number;
  errors: number;
  latency_bounds_us: number[];
  latency_counts: number[];
  cache_hits: number;
  cache_misses: number;
  compactions_running: number;
  compaction_backlog_bytes: number;
  /** 0 if unknown. */
  resident_bytes: number;
}

/** `history?span_s=`. See HistoryResponse in history.proto. */
interface ClusterHistory {
  step_s: number;
  zones: { zone: string; points: HistorySeries }[];
  nodes: NodeHistory[];
}

interface NodeHistory {
  node: number;
  zone: string;
  /** Empty if the node has answered. */
  error: string;
  points: HistorySeries;
}

/** Each array has one element per point. */
interface HistorySeries {
  at_us: number[];
  requests_per_s: number[];
  errors_per_s: number[];
  cpu_cores: number[];
  resident_bytes: (number | null)[];
  p99_us: (number | null)[];
  log_sync_max_us: number[];
  disk_read_mean_us: (number | null)[];
}

/** A node that was asked. Its error is empty or `null` if it has answered. */
interface AskedNode {
  node: number;
  error: string | null;
}

/** `statements?since_s=&limit=`, each optional. See RankStatementsResponse in workload.proto. */
interface Statements {
  by_time: RankedStatement[];
  by_calls: RankedStatement[];
  by_read_per_returned: RankedStatement[];
  by_tombstones: RankedStatement[];
  dropped_calls: number;
  nodes: AskedNode[];
}

interface RankedStatement {
  statement: string;
  table: string;
  calls: number;
  errors: number;
  time_us: number;
  time_max_us: number;
  rows_returned: number;
  read_per_returned: number;
  tombstones: number;
}

/** `clients?role=&address=`, each optional. See ListClientsResponse in workload.proto. */
interface Clients {
  connections: Connection[];
  total: number;
  nodes: AskedNode[];
}

interface Connection {
  node: number;
  address: string;
  role: string | null;
  driver: string | null;
  protocol: string;
  protocol_version: number;
  tls: boolean;
  connected_s: number;
  requests: number;
}

/** `traces/ID`; in a list it has no steps. See trace.proto. */
interface Trace {
  id: string;
  coordinator: number;
  role: string;
  client: string;
  request: string;
  statement: string;
  consistency: string;
  traceparent: string;
  started_us: number;
  /** `null` while it runs. */
  duration_us: number | null;
  error: string;
  steps: TraceStep[];
}

interface TraceStep {
  node: number;
  at_us: number;
  text: string;
}

/** See SettingsReport in settings.proto. */
interface Settings {
  settings: Setting[];
  nodes: number[];
  missing: { node: number; reason: string }[];
}

interface Setting {
  name: string;
  live: boolean;
  differs: boolean;
  conflict: string | null;
  values: { value: string; source: string; origin: string; nodes: number[] }[];
}

/** See certificates.proto. Its times are in seconds. */
interface Certificates {
  revoked: RevokedCertificate[];
  seen: SeenCertificate[];
  unreachable: number[];
}

interface RevokedCertificate {
  kind: string;
  serial: string;
  fingerprint: string;
  role: string;
  node: number;
  revoked_s: number;
  revoked_by: string;
  kept_until_s: number;
}

interface SeenCertificate {
  serial: string;
  fingerprint: string;
  role: string;
  node: number;
  expires_s: number;
  last_seen_s: number;
  last_address: string;
  connections: number;
  in_use: boolean;
  revoked: boolean;
}

/** `tables?keyspace=&table=&partitions=`, each optional. See TableStatistics in tables.proto. */
interface TableStatistics {
  tables: TableFigures[];
  nodes: AskedNode[];
}

interface TableFigures {
  keyspace: string;
  table: string;
  sstables: number;
  disk_bytes: number;
  memtable_bytes: number;
  rows: number | null;
  partitions: number | null;
  reads: TableTraffic;
  writes: TableTraffic;
  errors: number;
  sstables_per_read: number | null;
  tombstones_per_read: number | null;
  tombstones_max: number;
  largest: LargePartition[];
  largest_incomplete: boolean;
}

/** The key and the token are `null` without the read right. */
interface LargePartition {
  key: string | null;
  /** As `replicas` takes it. Also `null` if only the start of the key is known. */
  key_json: string | null;
  token: string | null;
  bytes: number;
  sstables: number;
}

interface TableTraffic {
  requests: number;
  per_s: number;
  p50_us: number | null;
  p99_us: number | null;
}

/** `replicas?keyspace=&table=&key=`, where the key is an object as INSERT JSON takes it. */
interface KeyReplicas {
  token: string;
  vnode: number;
  replicas: KeyReplica[];
}

interface KeyReplica {
  node: number;
  region: string;
  zone: string;
  address: string;
  alive: boolean;
  gaining: boolean;
  losing: boolean;
}

interface Backups {
  window: { from_us: number; to_us: number } | null;
  unprotected: string[];
  backups: {
    id: string;
    name: string;
    tag: string;
    scope: string;
    began_at_us: number;
    state: string;
    reason: string;
    bytes: number;
    bytes_done: number;
  }[];
  restores: {
    tables: string[];
    began_at_us: number;
    is_open: boolean;
    steps: number;
    steps_done: number;
    /** Both are 0 unless the restore is instant. */
    bytes_local: number;
    bytes_total: number;
    error: string;
    /** 0 if unknown, as is `estimated_s`. */
    estimated_open_s: number;
    estimated_s: number;
  }[];
}

interface Drills {
  tables: {
    keyspace: string;
    table: string;
    proven_at_us: number | null;
    overdue: boolean;
    state: string;
    reason: string;
    sample_bytes: number;
    table_bytes: number;
  }[];
  estimated_restore_s: number | null;
}

interface Repairs {
  jobs: {
    id: number;
    state: string;
    mode: string;
    incremental: boolean;
    dry_run: boolean;
    keyspace: string;
    table: string;
    regions: string[];
    started_at_us: number;
    vnodes: number;
    vnodes_checked: number;
    differing: number;
    healed: number;
    reason: string;
  }[];
  tables: {
    keyspace: string;
    table: string;
    verified_at_us: number | null;
    changes_verified_at_us: number | null;
    overdue: boolean;
  }[];
  is_scheduled: boolean;
  /** Also `null` while the cluster is new. */
  next_at_us: number | null;
}

interface ClusterEvent {
  at_us: number;
  topic: string;
  text: string;
  cause: string;
}

/** The answer of each GET route. */
interface Views {
  session: Session;
  cluster: Cluster;
  history: ClusterHistory;
  statements: Statements;
  traces: { traces: Trace[]; unreachable: number[] };
  clients: Clients;
  settings: Settings;
  certificates: Certificates;
  tables: TableStatistics;
  replicas: KeyReplicas;
  backups: Backups;
  drills: Drills;
  repairs: Repairs;
  events: ClusterEvent[];
}

interface Query {
  text: string;
  keyspace?: string | null;
  consistency: string;
  page_rows: number;
  paging_state?: string | null;
  trace?: boolean;
}

interface ResultPage {
  columns: { name: string; type: string }[];
  rows: (string | null)[][];
  warnings: string[];
  paging_state: string | null;
  /** After USE. */
  keyspace: string | null;
  schema_changed: boolean;
  trace_id: string | null;
}
