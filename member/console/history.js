// Lists the versions of the open key.

import { contentIn, preview } from "./content.js";
import { h } from "./dom.js";
import { count, size } from "./format.js";
import { currentPlace, go } from "./place.js";
import { VERSIONS_MAX } from "./versions.js";
import { link, note, placeLink, table } from "./widgets.js";

/**
 * @param {import("./versions.js").History} history
 * @param {{compare: (kv: KeyValue) => void, showOlder: () => void}} actions
 */
export function historyView({ versions, isCompacted, shown, newest }, { compare, showOlder }) {
  const rows = versions.map((kv) => {
    const revision = kv.mod_revision;
    const isShown = revision === shown?.mod_revision;
    const choose = () => go({ ...currentPlace(), revision: kv === newest ? undefined : revision });
    return [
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
