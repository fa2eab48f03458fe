// A card with a table whose rows each need a request, as leases, users and roles do.
//
// Invariant: only the rows on the screen are read, one at a time. The list is read only when the
// user asks.

import { h, update } from "./dom.js";
import { count, plural } from "./format.js";
import { isRefusal } from "./gateway.js";
import { delay, successiveSignals } from "./tasks.js";
import { button, card, failure, note, pager, table } from "./widgets.js";

const PAGE_ROWS = 25;
const LIST_BYTES_MAX = 16 << 20;

/** @import { Options } from "./gateway.js" */

/** @param {string[]} names */
function pagesOf(names) {
  return Math.max(Math.ceil(names.length / PAGE_ROWS), 1);
}

/**
 * @param {object} source
 * @param {string} source.title
 * @param {string} source.noun
 * @param {Parameters<typeof table>[1]} source.columns
 * @param {string} source.empty What to say if there are no rows.
 * @param {(options: Options) => Promise<string[]>} source.list
 * @param {(name: string, options: Options) => Promise<import("./dom.js").Children | undefined>} source.row
 *   Undefined if it no longer exists.
 * @param {number} [source.repeatMs] The pause before the rows are read again, if they age.
 * @param {AbortSignal} signal
 */
export function pagedCard({ title, noun, columns, empty, list, row, repeatMs }, signal) {
  const content = h("div", { class: "stack" }, note("Loading…"));
  const nextSignal = successiveSignals(signal);

  /** Removes the names whose rows no longer exist. @param {string[]} names @param {number} page @param {Options} options */
  async function readRows(names, page, options) {
    const rows = [];
    const start = (page - 1) * PAGE_ROWS;
    // Names of the next page move up.
    for (const name of names.slice(start, start + 2 * PAGE_ROWS)) {
      const cells = await row(name, options).catch((error) => {
        if (!isRefusal(error, "name not found")) throw error;
      });
      if (!cells) names.splice(start + rows.length, 1);
      else if (rows.push(cells) === PAGE_ROWS) break;
    }
    return rows;
  }

  /** @param {number} wanted @param {string[]} [known] */
  async function show(wanted, known) {
    const options = { signal: nextSignal(), bytesMax: LIST_BYTES_MAX };
    try {
      const names = known ?? (await list(options));
      const page = Math.min(wanted, pagesOf(names));
      const rows = await readRows(names, page, options);
      // The whole page has gone, so the list is out of date.
      if (known && rows.length === 0 && names.length > 0) return void show(page);
      const pages = pagesOf(names);
      /** @param {number} target */
      const turnTo = (target) => target >= 1 && target <= pages && (() => show(target, names));
      update(
        content,
        h(
          "div",
          { class: "row spread" },
          note(
            plural(names.length, noun),
            pages > 1 && ` · page ${count(page)} of ${count(pages)}`,
          ),
          h(
            "div",
            { class: "row" },
            button("Refresh", () => show(page)),
            pages > 1 && pager(turnTo(page - 1), turnTo(page + 1)),
          ),
        ),
        table(title, columns, rows, empty),
      );
      if (!repeatMs || names.length === 0) return;
      do await delay(repeatMs, options.signal);
      while (document.hidden && !options.signal.aborted);
      if (!options.signal.aborted) show(page, names);
    } catch (error) {
      if (!options.signal.aborted)
        update(
          content,
          failure(error),
          h(
            "div",
            {},
            button("Try again", () => show(wanted)),
          ),
        );
    }
  }
  show(1);
  return card(title, content);
}
