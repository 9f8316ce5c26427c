// Lossless conversions between bytes and text that can be displayed and typed.

const PREVIEW_CHARACTERS = 120;

const encoder = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const lenient = new TextDecoder();

const fromBinary = (text) => Uint8Array.from(text, (character) => character.charCodeAt(0));

/** One character for each byte. */
export function toBinary(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 0x8000) text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  return text;
}

export const fromBase64 = (text = "") => fromBinary(atob(text));
export const toBase64 = (bytes) => btoa(toBinary(bytes));

const hex = (byte) => byte.toString(16).padStart(2, "0");

/** Decode the name of a key. Each byte that is not UTF-8 becomes a lone surrogate, as in Python's `surrogateescape`. */
export function nameOf(bytes) {
  return decodeOne(bytes) ?? toBinary(bytes).replace(/[\xc2-\xdf][\x80-\xbf]|[\xe0-\xef][\x80-\xbf]{2}|[\xf0-\xf4][\x80-\xbf]{3}|[\x80-\xff]/g,
    (part) => (part.length > 1 ? decodeOne(fromBinary(part)) : null) ?? String.fromCharCode(...Array.from(fromBinary(part), (byte) => 0xdc00 + byte)));
}

/** The inverse of `nameOf`. */
export const fromName = (name) =>
  Uint8Array.from(name.split(/(\p{Cs})/u).flatMap((part, at) => (at % 2 ? part.charCodeAt(0) - 0xdc00 : [...encoder.encode(part)])));

function decodeOne(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

// What a text area would alter: control characters, a carriage return that ends no line, and bytes that are not UTF-8.
const UNTYPABLE = /[\0-\x08\v\f\u000e-\u001f\u007f-\u009f\p{Cs}]|\r(?!\n)/gu;

/** Decode a value, or return null if a text area would alter it. */
export function asText(bytes) {
  const text = decodeOne(bytes);
  return text === null || text.search(UNTYPABLE) >= 0 ? null : text;
}

/** Decode a value as `nameOf` does, or return null if more than one character and more than a tenth of it are not text. */
export function asReadable(bytes) {
  const valid = decodeOne(bytes);
  const rough = valid ?? lenient.decode(bytes).replaceAll("\ufffd", "\0"); // `nameOf` is slow for a large binary value
  const readable = rough.replace(UNTYPABLE, "").length;
  return rough.length - readable <= Math.max(Math.min(1, readable), rough.length / 10) ? valid ?? nameOf(bytes) : null;
}

/** Write the bytes that a text area would alter in hexadecimal, as in `caf‹E9›`. This cannot be reversed. */
export const escaped = (text) => text.replace(UNTYPABLE, (character) => `‹${toHex(fromName(character)).toUpperCase()}›`);

/**
 * Put back the line ends of `before`, which a text area reports as "\n". The lines that the edit added get `lineEnd`.
 *
 * The edit ends at `caret`, which tells which of several empty lines it removed.
 */
export function keepLineEnds(before, typed, caret, lineEnd) {
  const shown = before.replaceAll("\r\n", "\n");
  const shortest = Math.min(shown.length, typed.length);
  let [head, tail] = [0, 0];
  const extendTail = (limit) => {
    while (tail < limit && shown.at(-1 - tail) === typed.at(-1 - tail)) tail++;
  };
  extendTail(Math.min(shortest, typed.length - caret));
  while (head + tail < shortest && shown[head] === typed[head]) head++;
  extendTail(shortest - head);
  const ends = before.match(/\r?\n/g) ?? [];
  const lines = (from, to) => typed.slice(from, to).split("\n").length - 1;
  const edited = typed.length - tail;
  const kept = ends.slice(0, lines(0, head)).concat(Array(lines(head, edited)).fill(lineEnd), ends.slice(ends.length - lines(edited)));
  let line = 0;
  return typed.replace(/\n/g, () => kept[line++]);
}

/** Format as `68 69 0a`, 16 bytes per line. */
export function toHex(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) lines.push(Array.from(bytes.subarray(at, at + 16), hex).join(" "));
  return lines.join("\n");
}

/** The start of a value, as text or else in hexadecimal. */
export function preview(bytes) {
  const text = asReadable(bytes.subarray(0, 4 * PREVIEW_CHARACTERS + 4)); // a character that this cuts is not shown
  const shown = text === null ? toHex(bytes.subarray(0, PREVIEW_CHARACTERS)) : escaped(text);
  return { text: Array.from(shown).slice(0, PREVIEW_CHARACTERS).join(""), isBinary: text === null };
}

/** The inverse of `toHex`. Throws on invalid input. */
export function parseHex(text) {
  const digits = text.replace(/\s+/g, "");
  const wrong = digits.match(/[^0-9a-fA-F]/);
  if (wrong) throw new Error(`“${wrong[0]}” is not a hexadecimal digit.`);
  if (digits.length % 2) throw new Error("The number of hexadecimal digits must be even.");
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

export const fromText = (text) => encoder.encode(text);

/** The range end that selects all keys with this prefix. */
export function prefixEnd(prefix) {
  const end = prefix.slice();
  for (let at = end.length - 1; at >= 0; at--) {
    if (end[at] < 0xff) {
      end[at]++;
      return end.subarray(0, at + 1);
    }
  }
  return Uint8Array.of(0); // no upper bound
}

export function compare(one, other) {
  const length = Math.min(one.length, other.length);
  for (let at = 0; at < length; at++) if (one[at] !== other[at]) return one[at] - other[at];
  return one.length - other.length;
}

/** Whether a range end means that there is no upper bound. */
export const isUnbounded = (end) => end.length === 1 && end[0] === 0;

/** Whether a key is before a range end. */
export const isBefore = (key, end) => isUnbounded(end) || compare(key, end) < 0;
