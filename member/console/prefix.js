// The controls that choose a prefix, which the Keys, Space and Load pages share.

import { fromEscaped, toEscaped } from "./bytes.js";
import { h } from "./dom.js";
import { excerpt, field, form, link, textInput } from "./widgets.js";

/** An input for bytes, which are typed with escapes. @param {import("./dom.js").Attributes} attributes */
export function bytesInput(attributes) {
  const element = textInput({ class: "key", ...attributes });
  element.addEventListener("input", () => element.setCustomValidity(""));
  return {
    element,
    /** Reports an invalid escape to the user, and then returns undefined. */
    read() {
      try {
        return fromEscaped(element.value);
      } catch (error) {
        element.setCustomValidity(/** @type {Error} */ (error).message);
        element.reportValidity();
        return undefined;
      }
    },
    /** @param {Bytes} bytes */
    show(bytes) {
      element.value = toEscaped(bytes);
      element.setCustomValidity("");
    },
  };
}

/**
 * @param {string} action The label of the button.
 * @param {(prefix: Bytes) => void} submit
 * @param {import("./dom.js").Children} controls
 */
export function prefixForm(action, submit, ...controls) {
  const input = bytesInput({ placeholder: "All keys" });
  const onSubmit = () => {
    const prefix = input.read();
    if (prefix !== undefined) submit(prefix);
  };
  return {
    element: form(
      { class: "toolbar" },
      onSubmit,
      field("Prefix", input.element),
      controls,
      h("button", {}, action),
    ),
    show: input.show,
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
  const levels = Array.from(prefix.matchAll(/^\/[^/]+\/?|[^/]*\/|[^/]+/g), ({ 0: level, index }) =>
    link(excerpt(level, 40), () => open(prefix.slice(0, index + level.length))),
  );
  return h(
    "nav",
    { class: "breadcrumbs", "aria-label": "Levels of the prefix" },
    link("All keys", () => open("")),
    levels,
  );
}
