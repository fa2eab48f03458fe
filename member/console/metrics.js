// Reads the member's /metrics, and derives rates and durations from two readings.

/** @typedef {{labels: Record<string, string>, value: number}} Series */
/** @typedef {Map<string, Series[]>} Metrics */
/** @typedef {{time: number, metrics?: Metrics}} Timed */

const WANTED =
  /^(etcd_server_(request_duration|has_leader)|etcd_disk_wal_fsync|etcd_mvcc_|corestone_(certificate_|peer_(clock|reconnect)|keyspace_|core_busy|disk_stalled|store_corrupt|syncs_))/;

/**
 * Returns undefined if the member does not serve them now. Only a user who may list the keyspaces
 * gets the series of the others.
 * @param {OverviewResponse} overview @returns {Promise<Metrics | undefined>}
 */
export async function fetchMetrics({ keyspace, keyspaces }) {
  try {
    const response = await fetch(keyspaces ? "../metrics" : `../metrics?keyspace=${keyspace}`, {
      signal: AbortSignal.timeout(3000),
      credentials: "omit",
    });
    return response.ok ? parseMetrics(await response.text()) : undefined;
  } catch {
    return undefined;
  }
}

/** @param {string} text */
export function parseMetrics(text) {
  /** @type {Metrics} */
  const metrics = new Map();
  for (const line of text.split("\n").filter((line) => WANTED.test(line))) {
    const [, name = "", labels = "", value] = /^(\w+)(?:\{(.*)\})? (\S+)$/s.exec(line) ?? [];
    const pairs = Array.from(labels.matchAll(/(\w+)="((?:[^"\\]|\\.)*)"/gs), ([, label, text]) => [
      label,
      text.replace(/\\(.)/gs, (_, escaped) => (escaped === "n" ? "\n" : escaped)),
    ]);
    const list = metrics.get(name) ?? [];
    list.push({ labels: Object.fromEntries(pairs), value: Number(value) });
    metrics.set(name, list);
  }
  return metrics;
}

/** The sum of the series that have these labels. @param {Metrics} metrics @param {string} name @param {Record<string, string>} labels */
export function sum(metrics, name, labels = {}) {
  const wanted = Object.entries(labels);
  return (metrics.get(name) ?? [])
    .filter((series) => wanted.every(([label, value]) => series.labels[label] === value))
    .reduce((total, series) => total + series.value, 0);
}

/** NaN if the member restarted in between. @param {Metrics} before @param {Metrics} after @param {string} name @param {Record<string, string>} labels */
export function increase(before, after, name, labels = {}) {
  const difference = sum(after, name, labels) - sum(before, name, labels);
  return difference < 0 ? NaN : difference;
}

/** The increase per second, or NaN. @param {Timed | undefined} before @param {Timed} after @param {string} name @param {Record<string, string>} [labels] */
export function rate(before, after, name, labels) {
  if (!before?.metrics || !after.metrics) return NaN;
  return (
    (increase(before.metrics, after.metrics, name, labels) * 1000) / (after.time - before.time)
  );
}

/**
 * The mean and the 99th percentile of what a histogram observed between two readings, or NaN if it
 * observed nothing. The percentile is interpolated within its bucket.
 * @param {Metrics} before @param {Metrics} after @param {string} name
 */
export function meanAndP99(before, after, name) {
  const total = increase(before, after, `${name}_count`);
  if (!(total > 0)) return [NaN, NaN];
  const mean = increase(before, after, `${name}_sum`) / total;
  const bounds = new Set(after.get(`${name}_bucket`)?.map((series) => series.labels.le ?? ""));
  const rank = total * 0.99;
  let [lower, below] = [0, 0];
  for (const le of bounds) {
    const [upper, within] = [Number(le), increase(before, after, `${name}_bucket`, { le })];
    if (!Number.isFinite(upper)) break;
    if (within >= rank)
      return [mean, lower + ((upper - lower) * (rank - below)) / (within - below)];
    [lower, below] = [upper, within];
  }
  return [mean, lower];
}
