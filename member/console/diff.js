// Finds the fewest lines to remove and add that turn one list into another, by Myers' algorithm.
//
// Invariant: the work is at most the number of lines times EDITS_MAX.

const EDITS_MAX = 500;

/** For each line in order: kept, removed or added. @typedef {" " | "-" | "+"} Sign */

/** Returns undefined beyond EDITS_MAX. @param {number[]} a @param {number[]} b */
function shortestEdit(a, b) {
  /** A way to position `x` of `a`: an earlier way, one edit, and some kept lines.
   * @typedef {{x: number, before?: Way, sign: string, kept: number}} Way */
  /** @type {Map<number, Way>} The furthest way for each difference between the positions. */
  const ways = new Map();
  for (let edits = 0; edits <= EDITS_MAX; edits++) {
    for (let diagonal = -edits; diagonal <= edits; diagonal += 2) {
      const [left, above] = [ways.get(diagonal - 1), ways.get(diagonal + 1)];
      /** @type {Way} */
      const way =
        left && (!above || left.x >= above.x)
          ? { x: left.x + 1, before: left, sign: "-", kept: 0 }
          : { x: above?.x ?? 0, before: above, sign: above ? "+" : "", kept: 0 };
      for (; way.x < a.length && a[way.x] === b[way.x - diagonal]; way.x++) way.kept++;
      ways.set(diagonal, way);
      if (way.x < a.length || way.x - diagonal < b.length) continue;
      let signs = "";
      for (let step = /** @type {Way | undefined} */ (way); step; step = step.before)
        signs = step.sign + " ".repeat(step.kept) + signs;
      return signs;
    }
  }
  return undefined;
}

/**
 * If there are too many edits, the lines are compared by position instead.
 * @param {string[]} before @param {string[]} after
 */
export function diff(before, after) {
  const ids = new Map([...before, ...after].map((line, index) => [line, index]));
  const [a, b] = [before, after].map((lines) => lines.map((line) => ids.get(line) ?? 0));
  const shortest = shortestEdit(a, b);
  /** @param {unknown} _ @param {number} index */
  const byPosition = (_, index) =>
    a[index] === b[index] ? " " : (index < a.length ? "-" : "") + (index < b.length ? "+" : "");
  const signs = shortest ?? (a.length > b.length ? a : b).map(byPosition).join("");
  return { signs: /** @type {Sign[]} */ ([...signs]), isShortest: shortest !== undefined };
}
