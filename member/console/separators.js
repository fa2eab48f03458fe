// Chooses the byte that ends a prefix. It is a slash, unless most keys have names such as session:17.

const OTHER_SEPARATORS = [...":|._-"];

/**
 * The separator to try for keys that a slash has not grouped, if half of them have one. Without examples, it is a colon.
 * @param {Bytes} prefix What they all begin with. @param {Bytes[]} keys Some of them.
 */
export function otherSeparator(prefix, keys) {
  // A level has at least one byte before its separator.
  /** @param {string} separator */
  const uses = (separator) => keys.filter((key) => key.includes(separator, prefix.length + 1));
  return OTHER_SEPARATORS.find((separator) => uses(separator).length * 2 >= keys.length);
}
