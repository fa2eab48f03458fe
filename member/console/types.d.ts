// The messages of the JSON gateway that the console reads. The gateway omits zero values, sends
// 64-bit numbers as decimal strings, and sends bytes in base64. Only the type checker reads this file.

/** A byte string: each character is one byte, so `<` orders keys as the store does. */
type Bytes = string;
type Base64 = string;
type Int64 = string;

/** From `start` up to, but without, `end`. An empty `end` means that there is no end. */
interface Interval {
  start: Bytes;
  end: Bytes;
}

interface Header {
  member_id?: Int64;
  cluster_id?: Int64;
  revision?: Int64;
}
interface KeyValue {
  key: Base64;
  value?: Base64;
  create_revision?: Int64;
  mod_revision?: Int64;
  version?: Int64;
  lease?: Int64;
}
interface RangeResponse {
  header: Header;
  kvs?: KeyValue[];
  more?: boolean;
  count?: Int64;
}
interface TxnResponse {
  header: Header;
  succeeded?: boolean;
  responses?: { response_range?: RangeResponse }[];
}
interface WatchEvent {
  type?: "PUT" | "DELETE";
  kv: KeyValue;
}
interface WatchResponse {
  header: Header;
  created?: boolean;
  canceled?: boolean;
  cancel_reason?: string;
  events?: WatchEvent[];
}
interface Member {
  ID: Int64;
  name?: string;
  clientURLs?: string[];
  isLearner?: boolean;
}
interface StatusResponse {
  header: Header;
  version?: string;
  leader?: Int64;
  raftIndex?: Int64;
  raftTerm?: Int64;
  raftAppliedIndex?: Int64;
  dbSize?: Int64;
  dbSizeInUse?: Int64;
  dbSizeQuota?: Int64;
  errors?: string[];
}
interface KeyspaceSummary {
  name: string;
  shards?: number;
  quota_bytes?: Int64;
  is_fixed?: boolean;
  has_policy?: boolean;
}
interface LimitUse {
  limit: string;
  user?: string;
  max?: Int64;
  used?: Int64;
  is_measured?: boolean;
  exceeded?: Int64;
}
interface PolicyStatus {
  is_read_only?: boolean;
  only_warns?: boolean;
  limits?: LimitUse[];
}
interface OverviewResponse {
  keyspace: string;
  release?: string;
  cluster_version?: number;
  connected_members?: Int64[];
  is_standby?: boolean;
  user?: string;
  is_root?: boolean;
  readable?: { start?: Base64; end?: Base64 }[];
  keyspaces?: KeyspaceSummary[];
  policy?: PolicyStatus;
}
interface PrefixUsage {
  prefix?: Base64;
  depth?: number;
  keys?: Int64;
  live_bytes?: Int64;
  old_versions?: Int64;
  history_bytes?: Int64;
}
interface UsedKey {
  key: Base64;
  is_truncated?: boolean;
  live_bytes?: Int64;
  old_versions?: Int64;
  history_bytes?: Int64;
  version?: Int64;
}
interface UsageResponse {
  revision?: Int64;
  compact_revision?: Int64;
  total?: PrefixUsage;
  prefixes?: PrefixUsage[];
  omitted_prefixes?: Int64;
  largest_keys?: UsedKey[];
  rewritten_keys?: UsedKey[];
  is_restricted?: boolean;
}
interface Load {
  name?: Base64;
  requests?: Int64;
  errors?: Int64;
  request_bytes?: Int64;
  response_bytes?: Int64;
  mean_latency_us?: Int64;
  max_latency_us?: Int64;
}
interface SlowWatcher {
  key?: Base64;
  range_end?: Base64;
  client?: string;
  user?: string;
  revisions_behind?: Int64;
  is_blocked?: boolean;
}
interface SlowRequest {
  method?: string;
  key?: Base64;
  client?: string;
  user?: string;
  latency_us?: Int64;
  age_ms?: Int64;
  code?: number;
}
interface TopResponse {
  seconds?: number;
  total?: Load;
  prefixes?: Load[];
  keys?: Load[];
  clients?: Load[];
  hosts?: Load[];
  users?: Load[];
  methods?: Load[];
  slow_watchers?: SlowWatcher[];
  slow_requests?: SlowRequest[];
  is_restricted?: boolean;
  is_sampled?: boolean;
}
interface LeaseResponse {
  TTL?: Int64;
  grantedTTL?: Int64;
  keys?: Base64[];
}
interface Permission {
  permType?: "READ" | "WRITE" | "READWRITE";
  key?: Base64;
  range_end?: Base64;
}

/** The response of each path below /v3/. */
interface Responses {
  "auth/authenticate": { token: string };
  "auth/role/get": { perm?: Permission[] };
  "auth/role/list": { roles?: string[] };
  "auth/status": { enabled?: boolean };
  "auth/user/get": { roles?: string[] };
  "auth/user/list": { users?: string[] };
  "cluster/member/list": { members?: Member[] };
  /** A folder has only a key. */
  "coordination/list": RangeResponse;
  "insight/overview": OverviewResponse;
  "insight/top": TopResponse;
  "insight/logout": object;
  "insight/usage": UsageResponse;
  "keyspaces/status": { policy?: PolicyStatus };
  "kv/range": RangeResponse;
  "kv/txn": TxnResponse;
  "lease/leases": { leases?: { ID: Int64 }[] };
  "lease/timetolive": LeaseResponse;
  "maintenance/status": StatusResponse;
}
