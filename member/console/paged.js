// A card with a table whose rows each need a request, as leases, users and roles do.
//
// Invariant: only the rows on the screen are read, one at a time, and only when the user asks.

import { h, update } from "./dom.js";
import { count, plural } from "./format.js";
import { isRefusal } from "./gateway.js";
import { successiveSignals } from "./tasks.js";
import { button, card, failure, note, pager, table } from "./widgets.js";

const PAGE_ROWS = 25;
const LIST_BYTES_MAX = 16 << 20;

/** @import { Options } from "./gateway.js" */

/**
 * @param {object} source
 * @param {string} source.title
 * @param {string} source.noun
 * @param {Parameters<typeof table>[1]} source.columns
 * @param {string} source.empty What to say if there are no rows.
 * @param {(options: Options) => Promise<string[]>} source.list
 * @param {(name: string, options: Options) => Promise<import("./dom.js").Children>} source.row
 * @param {AbortSignal} signal
 */
export function pagedCard({ title, noun, columns, empty, list, row }, signal) {
  const content = h("div", { class: "stack" }, note("Loading…"));
  const nextSignal = successiveSignals(signal);

  /** @param {number} wanted @param {string[]} [known] */
  async function show(wanted, known) {
    const options = { signal: nextSignal(), bytesMax: LIST_BYTES_MAX };
    try {
      const names = known ?? (await list(options));
      const pages = Math.max(Math.ceil(names.length / PAGE_ROWS), 1);
      const page = Math.min(wanted, pages);
      const rows = [];
      for (const name of names.slice((page - 1) * PAGE_ROWS, page * PAGE_ROWS)) {
        try {
          rows.push(await row(name, options));
        } catch (error) {
          // It was deleted after the list was read.
          if (!isRefusal(error, "name not found")) throw error;
        }
      }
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
