// Formats numbers for reading.

/** A number from the gateway, which omits zeros. @param {Int64 | number | undefined} value */
export function number(value) {
  return Number(value ?? 0);
}

/** @param {Int64 | number | undefined} value */
export function count(value) {
  return Math.round(number(value)).toLocaleString("en-US");
}

/** @param {Int64 | number | undefined} value @param {string} noun */
export function plural(value, noun, nouns = `${noun}s`) {
  return `${count(value)} ${number(value) === 1 ? noun : nouns}`;
}

/** About three significant digits. @param {number} value */
export function rounded(value) {
  const maximumFractionDigits = value >= 100 ? 0 : value >= 1 ? 1 : 2;
  return value.toLocaleString("en-US", { maximumFractionDigits });
}

/** @param {Int64 | number | undefined} value */
export function size(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(number(value), 1)) / 10), units.length - 1);
  return `${power === 0 ? count(value) : rounded(number(value) / 1024 ** power)} ${units[power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 1) return `${rounded(seconds * 1000)} ms`;
  if (seconds < 120) return `${rounded(seconds)} s`;
  return seconds < 7200 ? `${rounded(seconds / 60)} min` : `${rounded(seconds / 3600)} h`;
}

/** Only nothing is 0%, and only everything is 100%. @param {number} share */
export function percent(share) {
  if (share > 0 && share < 0.01) return "<1%";
  return share > 0.99 && share < 1 ? ">99%" : `${Math.round(share * 100)}%`;
}

/** The ID of a member or a lease, as `corestone ctl` prints it. @param {Int64} id */
export function hexId(id) {
  return BigInt(id).toString(16);
}

/** @param {Date} date */
export function clockTime(date) {
  return date.toLocaleTimeString("en-GB");
}
