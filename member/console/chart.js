// Draws a line chart of the last minutes, with the newest values as its legend.

import { h, svg } from "./dom.js";
import { duration } from "./format.js";
import { card, legend } from "./widgets.js";

const SPAN_MS_MIN = 30_000;

/**
 * @typedef {object} Chart
 * @property {string} title
 * @property {string[]} names One for each line.
 * @property {{time: number, values: number[]}[]} points Oldest first. A missing value or NaN is a gap.
 * @property {(value: number) => string} format
 * @property {number} scale The least value at the top of the chart.
 * @property {boolean} [isBinary] The top is a power of two.
 * @property {number} [limit] Drawn as a dashed line once the values come near it.
 * @property {import("./dom.js").Child} [footer]
 */

/** A round number that is at least `value`. @param {number} value @param {boolean} [isBinary] */
function roundUp(value, isBinary) {
  if (isBinary) return 2 ** Math.ceil(Math.log2(value));
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([1, 2, 4, 6, 8].find((step) => step * unit >= value) ?? 10);
}

/** @param {Chart} chart */
export function chart({ title, names, points, format, scale, isBinary, limit = Infinity, footer }) {
  const end = points.at(-1)?.time ?? 0;
  const span = Math.max(SPAN_MS_MIN, end - (points[0]?.time ?? 0));
  const highest = Math.max(
    scale,
    ...points.flatMap((point) => point.values).filter(Number.isFinite),
  );
  const isLimitShown = highest * 4 >= limit;
  const top = roundUp(isLimitShown ? Math.max(highest, limit) : highest, isBinary);
  /** @param {number} value */
  const y = (value) => (100 - (value / top) * 100).toFixed(2);

  const lines = names.map((_, index) => {
    const steps = points.map(({ time, values }, position) => {
      const value = values[index] ?? NaN;
      if (!Number.isFinite(value)) return "";
      const point = `${(100 - ((end - time) / span) * 100).toFixed(2)} ${y(value)}`;
      // A line of no length draws a lone point as a dot.
      return Number.isFinite(points[position - 1]?.values[index]) ? `L${point}` : `M${point}h0`;
    });
    return svg("path", { class: `line series-${index}`, d: steps.join("") });
  });
  const newest = names.map((name, index) => {
    const value = points.at(-1)?.values[index] ?? NaN;
    return [name, " ", h("strong", {}, Number.isFinite(value) ? format(value) : "–")];
  });
  const plot = svg(
    "svg",
    { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
    svg("path", { class: "rule", d: "M0 0H100M0 50H100M0 100H100" }),
    isLimitShown && svg("path", { class: "limit", d: `M0 ${y(limit)}H100` }),
    lines.reverse(),
  );
  return card(
    title,
    legend(...newest),
    h(
      "div",
      { class: "chart", "aria-hidden": "true" },
      h(
        "div",
        { class: "values" },
        [format(top), format(top / 2), "0"].map((label) => h("span", {}, label)),
      ),
      plot,
      h(
        "div",
        { class: "times" },
        h("span", {}, `${duration(Math.round(span / 1000))} ago`),
        h("span", {}, "now"),
      ),
    ),
    footer,
  );
}
