// Lists the versions of the open key.

import { contentIn, preview } from "./content.js";
import { h } from "./dom.js";
import { count, number, plural, size } from "./format.js";
import { currentPlace, go } from "./place.js";
import { VERSIONS_MAX } from "./versions.js";
import { link, note, placeLink, table } from "./widgets.js";

/** What lies between two neighbours in the list. @param {KeyValue} newer @param {KeyValue} older */
function gapBetween(newer, older) {
  if (newer.create_revision !== older.create_revision) return "Deleted and created again";
  const missing = number(newer.version) - number(older.version) - 1;
  return missing > 0 && `${plural(missing, "version")} not shown`;
}

/**
 * @param {import("./versions.js").History} history
 * @param {{compare: (kv: KeyValue) => void, showOlder: () => void}} actions
 */
export function historyView({ versions, isCompacted, shown, newest }, { compare, showOlder }) {
  const rows = versions.flatMap((kv, index) => {
    const revision = kv.mod_revision;
    const isShown = revision === shown?.mod_revision;
    const choose = () => go({ ...currentPlace(), revision: kv === newest ? undefined : revision });
    const gap = index > 0 && gapBetween(versions[index - 1], kv);
    const row = [
      link(`Version ${count(kv.version)}`, choose, { "aria-current": isShown && "true" }),
      placeLink(count(revision), () => ({ ...currentPlace(), revision })),
      size(contentIn(kv).value.length),
      preview(contentIn(kv)),
      isShown
        ? h("span", { class: "muted" }, "Shown")
        : shown &&
          link("Compare", () => compare(kv), {
            "aria-label": `Compare with version ${count(kv.version)}`,
          }),
    ];
    return gap ? [[note(gap), "", "", "", ""], row] : [row];
  });
  const hasOlder = versions.at(-1)?.version !== "1";
  return [
    h("h3", {}, "History"),
    table(
      "History",
      [
        ["Version"],
        ["Revision", "number"],
        ["Size", "number"],
        ["Value", "wide optional"],
        ["Changes"],
      ],
      rows,
    ),
    hasOlder &&
      note(
        isCompacted
          ? "Older versions were compacted."
          : versions.length < VERSIONS_MAX
            ? link("Show older versions", showOlder)
            : `Only ${VERSIONS_MAX} versions are shown.`,
      ),
  ];
}
