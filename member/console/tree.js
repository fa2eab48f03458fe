// The fields of a decoded object, whatever its encoding was.

/** @typedef {Bytes | Literal | Hidden | List | Fields} Tree */
/** @typedef {Tree[]} List */
/** @typedef {Map<Bytes, Tree>} Fields */

/** The fields that identify an item of a list, such as a container or a condition. */
const ITEM_NAMES = ["name", "type", "manager"];

/** A number, a Boolean or null. */
export class Literal {
  /** @param {unknown} value */
  constructor(value) {
    this.text = String(value);
  }
}

/** A part that can be compared, and is not shown. */
export class Hidden {
  /** @param {Tree} tree */
  constructor(tree) {
    this.identity = JSON.stringify(tree, (_, part) => (part instanceof Map ? [...part] : part));
  }
}

/** @param {Tree | undefined} tree @param {Bytes[]} path */
export function at(tree, ...path) {
  for (const name of path) tree = tree instanceof Map ? tree.get(name) : undefined;
  return tree;
}

/** Empty unless there is a string at the path. @param {Tree | undefined} tree @param {Bytes[]} path */
export function stringAt(tree, ...path) {
  const found = at(tree, ...path);
  return typeof found === "string" ? found : "";
}

/**
 * A list's items go by their names if those are distinct, so that an insertion renames no others.
 * @param {Tree | undefined} tree @returns {[Bytes, Tree][]}
 */
export function childrenOf(tree) {
  if (tree instanceof Map) return [...tree];
  if (!Array.isArray(tree)) return [];
  const names = ITEM_NAMES.map((field) => tree.map((item) => stringAt(item, field))).find(
    (names) => names.every(Boolean) && new Set(names).size === names.length,
  );
  return tree.map((item, index) => [`[${names?.[index] ?? index}]`, item]);
}

/** A part without children. A string is quoted if it looks like another type. @param {Tree} tree */
export function leafText(tree) {
  if (tree instanceof Hidden) return "(hidden)";
  if (tree instanceof Literal) return tree.text;
  if (typeof tree !== "string") return Array.isArray(tree) ? "[]" : "{}";
  const isAmbiguous = /^(|true|false|null|-?\d+(\.\d+)?|\[\]|\{\}|\(hidden\))$/.test(tree);
  return isAmbiguous ? `"${tree}"` : tree;
}
