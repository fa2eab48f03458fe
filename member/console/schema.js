// Looks up the names and types of the fields of Kubernetes' protobuf messages.

import { KINDS, MESSAGES } from "./messages.js";

/** @typedef {{name: string, type: string, mark?: string}} Field */

/** @param {string} text In the notation of messages.js. @returns {Map<number, Field>} */
function parse(text) {
  let number = 0;
  return new Map(
    text.split(/\s+/).map((word) => {
      const parts = /^(?:(\d+)=)?(\w*)(?::(\w+))?(\[\]|\{\}|!)?$/.exec(word);
      if (!parts) throw new Error(`messages.js has the invalid field ${word}`);
      const [, given, name, type = "", mark] = parts;
      number = given ? Number(given) : number + 1;
      return [number, { name, type, mark }];
    }),
  );
}

const FIELDS = new Map(Object.entries(MESSAGES).map(([type, text]) => [type, parse(text)]));

/** @param {string} type */
export function fieldsOf(type) {
  return FIELDS.get(type);
}

/** Another group or version may number a kind's fields differently. @param {Bytes} apiVersion @param {Bytes} kind */
export function typeOf(apiVersion, kind) {
  return KINDS.get(apiVersion)?.split(/\s+/).includes(kind) ? kind : "AnyObject";
}
