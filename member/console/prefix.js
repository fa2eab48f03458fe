// The controls that choose a prefix, which the Keys, Space and Load pages share.

import { fromEscaped, toEscaped } from "./bytes.js";
import { h } from "./dom.js";
import { field, form, keyText, link, textInput } from "./widgets.js";

/**
 * @param {string} action The label of the button.
 * @param {(prefix: Bytes) => void} submit
 * @param {import("./dom.js").Children} controls
 */
export function prefixForm(action, submit, ...controls) {
  const input = textInput({ class: "key", placeholder: "All keys" });
  input.addEventListener("input", () => input.setCustomValidity(""));
  const parse = () => {
    try {
      return fromEscaped(input.value);
    } catch (error) {
      input.setCustomValidity(/** @type {Error} */ (error).message);
      input.reportValidity();
      return undefined;
    }
  };
  const onSubmit = () => {
    const prefix = parse();
    if (prefix !== undefined) submit(prefix);
  };
  return {
    element: form(
      { class: "toolbar" },
      onSubmit,
      field("Prefix", input),
      controls,
      h("button", {}, action),
    ),
    /** @param {Bytes} prefix */
    show(prefix) {
      input.value = toEscaped(prefix);
      input.setCustomValidity("");
    },
  };
}

/** Chooses how many levels of prefixes are measured. */
export function depthSelect() {
  return h(
    "select",
    {},
    [1, 2, 3, 4, 5, 6].map((depth) => h("option", {}, String(depth))),
  );
}

/** A link to each level of a prefix. @param {Bytes} prefix @param {(prefix: Bytes) => void} open */
export function breadcrumbs(prefix, open) {
  const levels = Array.from(prefix.matchAll(/[^/]*\/|[^/]+/g), ({ 0: level, index }) =>
    link(keyText(level, 40), () => open(prefix.slice(0, index + level.length))),
  );
  return h(
    "nav",
    { class: "breadcrumbs", "aria-label": "Levels of the prefix" },
    link("All keys", () => open("")),
    levels,
  );
}
