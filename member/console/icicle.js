// Draws the tree of prefixes as rows of blocks. A block lies under its parent, and its width is its
// share of the bytes. The table of prefixes has the same content for keyboards and screen readers.

import { toEscaped } from "./bytes.js";
import { svg } from "./dom.js";
import { percent, size } from "./format.js";
import { remainderOf } from "./usage.js";

/** @import { Branch } from "./usage.js" */

const ROW_PIXELS = 48;
const SHARE_MIN = 0.005;
/** The widths from which a block has a label, and from which its size fits beside its share. */
const [LABEL_PIXELS, SIZE_PIXELS] = [50, 125];

/** @param {Branch} root @param {(prefix: Bytes) => void} open */
export function icicle(root, open) {
  const pagePixels = Math.min(innerWidth, 1400);
  let rows = 0;
  /**
   * @param {string} label @param {{depth: number, live: number, bytes: number}} sizes
   * @param {number} offset The bytes to its left. @param {() => void} [onclick]
   */
  const block = (label, { depth, live, bytes }, offset, onclick) => {
    const share = bytes / root.bytes;
    if (!(share >= SHARE_MIN)) return undefined;
    rows = Math.max(rows, depth);
    const pixels = share * pagePixels;
    const amount = `${size(bytes)} · ${percent(share)}`;
    const place = {
      x: `${(offset / root.bytes) * 100}%`,
      y: (depth - 1) * ROW_PIXELS,
      width: `${share * 100}%`,
      height: ROW_PIXELS,
    };
    // An inner <svg> clips its labels.
    return svg(
      "svg",
      { ...place, class: onclick && "block", onclick },
      svg("title", {}, `${label} ${amount}`),
      svg("rect", { class: "series-1", width: "100%", height: "100%" }),
      svg("rect", { class: "series-0", width: `${(live / bytes) * 100}%`, height: "100%" }),
      pixels >= LABEL_PIXELS && [
        svg("text", { class: onclick && "key", x: 8, y: 20 }, label),
        svg("text", { x: 8, y: 37 }, pixels >= SIZE_PIXELS ? amount : percent(share)),
      ],
      svg("rect", { class: "edge", width: "100%", height: "100%" }),
    );
  };
  /** @param {Branch} parent @param {number} offset @returns {import("./dom.js").Children} */
  const blocksBelow = (parent, offset) => {
    const children = parent.children.filter((branch) => branch.bytes >= SHARE_MIN * root.bytes);
    const blocks = children.map((branch) => {
      const start = offset;
      offset += branch.bytes;
      const label = toEscaped(branch.prefix.slice(parent.prefix.length));
      return [block(label, branch, start, () => open(branch.prefix)), blocksBelow(branch, start)];
    });
    const rest = { ...remainderOf({ ...parent, children }), depth: parent.depth + 1 };
    return blocks.length > 0 ? [blocks, block("Other keys", rest, offset)] : [];
  };
  const blocks = blocksBelow(root, 0);
  return svg(
    "svg",
    {
      class: "icicle",
      height: rows * ROW_PIXELS,
      role: "img",
      "aria-label": "The bytes of each prefix",
    },
    blocks,
  );
}
