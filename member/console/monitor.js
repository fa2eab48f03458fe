// Polls the cluster for as long as the console is open, and keeps the last minutes for the charts.

import { number } from "./format.js";
import { fetchLimits } from "./limits.js";
import { call } from "./login.js";
import { probe } from "./members.js";
import { fetchMetrics, increase, meanAndP99 } from "./metrics.js";
import { keyspace } from "./session.js";
import { delay } from "./tasks.js";

/** @import { Probe } from "./members.js" */
/** @import { Metrics } from "./metrics.js" */

const INTERVAL_MS = 2000;
export const HISTORY_MS = 300_000;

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

/** @param {Reading} before @param {Reading} after @returns {Sample} */
function sampleOf(before, { time, status, metrics }) {
  const size = status ? [number(status.dbSizeInUse), number(status.dbSize)] : [];
  const earlier = before.metrics;
  if (!earlier || !metrics) return { time, size, throughput: [], latency: [], sync: [] };
  /** @param {string} name @param {Record<string, string>} [labels] */
  const rate = (name, labels) =>
    (increase(earlier, metrics, name, labels) * 1000) / (time - before.time);
  const [name = "", shard = "0"] = keyspace.split("/");
  return {
    time,
    size,
    throughput: keyspace
      ? [rate("corestone_keyspace_puts_total", { keyspace: name, shard })]
      : [
          rate("etcd_mvcc_put_total") + rate("etcd_mvcc_delete_total"),
          rate("etcd_mvcc_range_total"),
        ],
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
