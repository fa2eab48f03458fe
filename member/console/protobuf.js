// Splits a protobuf message into its fields, without knowing their types.

/** A varint is a number. A fixed-width number and a length-delimited field are their bytes.
 * @typedef {{number: number, value: bigint | Bytes}} WireField */

const [VARINT, FIXED_64, DELIMITED, FIXED_32] = [0, 1, 2, 5];
const FIELD_NUMBER_MAX = 2 ** 29 - 1;

/** Thrown for bytes that are not a message. */
export class Malformed extends Error {
  message = "It is not valid protobuf.";
}

/** @param {Bytes} bytes @returns {Generator<WireField>} */
export function* wireFields(bytes) {
  let offset = 0;
  const varint = () => {
    let value = 0n;
    for (let shift = 0n; shift < 64n && offset < bytes.length; shift += 7n) {
      const byte = bytes.charCodeAt(offset++);
      value |= BigInt(byte & 0x7f) << shift;
      if (byte < 0x80) return BigInt.asIntN(64, value);
    }
    throw new Malformed();
  };
  /** @param {number} length */
  const take = (length) => {
    if (length < 0 || length > bytes.length - offset) throw new Malformed();
    return bytes.slice(offset, (offset += length));
  };
  while (offset < bytes.length) {
    const tag = varint();
    const [number, type] = [Number(tag >> 3n), Number(tag & 7n)];
    if (number < 1 || number > FIELD_NUMBER_MAX) throw new Malformed();
    if (type === VARINT) yield { number, value: varint() };
    else if (type === DELIMITED) yield { number, value: take(Number(varint())) };
    else if (type === FIXED_64) yield { number, value: take(8) };
    else if (type === FIXED_32) yield { number, value: take(4) };
    else throw new Malformed();
  }
}
