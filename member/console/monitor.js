// Polls the cluster for as long as the console is open, and keeps the last minutes for the charts.

import { number } from "./format.js";
import { fetchLimits } from "./limits.js";
import { call } from "./login.js";
import { probe } from "./members.js";
import { fetchMetrics, meanAndP99, rate } from "./metrics.js";
import { servedKeyspace } from "./session.js";
import { delay } from "./tasks.js";

/** @import { Probe } from "./members.js" */
/** @import { Metrics } from "./metrics.js" */

const INTERVAL_MS = 2000;
export const HISTORY_MS = 300_000;
export const PUTS = "corestone_keyspace_puts_total";

/**
 * One poll's result.
 * @typedef {object} Reading
 * @property {number} time In milliseconds since the epoch.
 * @property {Error} [error] Why the member that serves the page gave no status.
 * @property {StatusResponse} [status] That member's.
 * @property {OverviewResponse} overview The last one that it sent.
 * @property {Probe[]} probes All members.
 * @property {Metrics} [metrics]
 * @property {import("./limits.js").Limited[]} [limits]
 */

/** @typedef {{time: number} & Record<"throughput" | "latency" | "sync" | "size", number[]>} Sample */

/** Whether the page's keyspace was created at run time. The metrics count only its puts. @param {Reading} reading */
export function countsOnlyPuts({ overview, metrics }) {
  return (metrics?.get(PUTS) ?? []).some(({ labels }) => labels.keyspace === overview.keyspace);
}

/** @param {Reading} before @param {Reading} after @returns {Sample} */
function sampleOf(before, after) {
  const { time, status, metrics, overview } = after;
  const size = status ? [number(status.dbSizeInUse), number(status.dbSize)] : [];
  const earlier = before.metrics;
  if (!earlier || !metrics) return { time, size, throughput: [], latency: [], sync: [] };
  const [keyspace = "", shard = "0"] = servedKeyspace(overview).split("/");
  /** @param {string} name */
  const rateOf = (name) => rate(before, after, `etcd_mvcc_${name}_total`);
  return {
    time,
    size,
    throughput: countsOnlyPuts(after)
      ? [rate(before, after, PUTS, { keyspace, shard })]
      : [rateOf("put") + rateOf("delete"), rateOf("range")],
    latency: meanAndP99(earlier, metrics, "etcd_server_request_duration_seconds"),
    sync: meanAndP99(earlier, metrics, "etcd_disk_wal_fsync_duration_seconds"),
  };
}

export class Monitor {
  /** @type {Sample[]} */
  samples = [];
  /** @type {Reading | undefined} */
  previous;
  #events = new EventTarget();
  /** @type {Int64 | undefined} */
  #ownId;

  /** @param {OverviewResponse} overview */
  constructor(overview) {
    /** @type {Reading} */
    this.reading = { time: Date.now(), overview, probes: [] };
  }

  /** Calls the listener now and after each poll. @param {() => void} listener @param {AbortSignal} [signal] */
  subscribe(listener, signal) {
    this.#events.addEventListener("reading", listener, { signal });
    listener();
  }

  async run() {
    for (;;) {
      await delay(INTERVAL_MS);
      await this.poll();
    }
  }

  async poll() {
    const options = { timeoutMs: 3000 };
    const before = this.reading;
    const [{ status, error }, overview, list, metrics] = await Promise.all([
      call("maintenance/status", {}, options).then(
        (status) => ({ status, error: undefined }),
        (error) => ({ status: undefined, error }),
      ),
      call("insight/overview", {}, options).catch(() => before.overview),
      call("cluster/member/list", {}, options).catch(() => undefined),
      fetchMetrics(before.overview),
    ]);
    const time = Date.now();
    this.#ownId = status?.header.member_id ?? this.#ownId;
    const members = list?.members ?? before.probes.map(({ member }) => member);
    members.sort((a, b) => (a.name ?? "").localeCompare(b.name ?? "", "en", { numeric: true }));
    const probes = await Promise.all(
      members.map((member) =>
        member.ID === this.#ownId
          ? { member, origin: "", status, overview: status && overview }
          : probe(member),
      ),
    );
    const limits = await fetchLimits(overview);
    this.previous = before;
    this.reading = { time, error, status, overview, probes, metrics, limits };
    this.samples = [
      ...this.samples.filter((sample) => sample.time >= time - HISTORY_MS),
      sampleOf(before, this.reading),
    ];
    this.#events.dispatchEvent(new Event("reading"));
  }
}
