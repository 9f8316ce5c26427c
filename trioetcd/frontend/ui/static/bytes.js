// Lossless conversions between bytes and text that can be displayed and typed.

const PREVIEW_CHARACTERS = 120;

const encoder = new TextEncoder();
const strict = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

export function fromBase64(text = "") {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

export function toBase64(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 0x8000) text += String.fromCharCode(...bytes.subarray(at, at + 0x8000));
  return btoa(text);
}

const hex = (byte) => byte.toString(16).padStart(2, "0");
const escaped = (bytes) => Array.from(bytes, (byte) => `\\x${hex(byte)}`).join("");

// Invisible or misleading characters: controls, bidirectional marks, unusual spaces and lone surrogates.
const INVISIBLE = /[\p{C}\p{Z}]/u;

/** Format a key as one line, with `\x00` for an unprintable byte and `\\` for a backslash. */
export function showKey(bytes) {
  if (bytes.every((byte) => byte >= 0x20 && byte < 0x7f && byte !== 0x5c)) return strict.decode(bytes); // fast, for searches
  let shown = "";
  for (let at = 0; at < bytes.length; ) {
    const length = lengthAt(bytes, at);
    const part = bytes.subarray(at, at + length);
    at += length;
    const character = decodeOne(part);
    if (character === "\\") shown += "\\\\";
    else if (character === null || (character !== " " && INVISIBLE.test(character))) shown += escaped(part);
    else shown += character;
  }
  return shown;
}

/** The inverse of `showKey`. */
export function parseKey(text) {
  const parts = [];
  const pattern = /\\x([0-9a-fA-F]{2})|\\\\|[^\\]+|\\/g;
  for (const [whole, byte] of text.matchAll(pattern)) {
    if (byte !== undefined) parts.push(parseInt(byte, 16));
    else if (whole === "\\\\") parts.push(0x5c);
    else parts.push(...encoder.encode(whole));
  }
  return Uint8Array.from(parts);
}

function lengthAt(bytes, at) {
  const first = bytes[at];
  const length = first < 0x80 ? 1 : first >= 0xf0 ? 4 : first >= 0xe0 ? 3 : first >= 0xc0 ? 2 : 1;
  return decodeOne(bytes.subarray(at, at + length)) === null ? 1 : length;
}

function decodeOne(bytes) {
  try {
    return strict.decode(bytes);
  } catch {
    return null;
  }
}

/** Decode a value, or return null if a text area would alter it (carriage returns, control bytes). */
export function asText(bytes) {
  const text = decodeOne(bytes);
  return text === null || /[\u0000-\u0008\u000b-\u001f\u007f-\u009f]/.test(text) ? null : text;
}

/** Format as `68 69 0a`, 16 bytes per line. */
export function toHex(bytes) {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) lines.push(Array.from(bytes.subarray(at, at + 16), hex).join(" "));
  return lines.join("\n");
}

/** The start of a value, as text or else in hexadecimal. */
export function preview(bytes) {
  const text = asText(bytes);
  return { text: (text ?? toHex(bytes.subarray(0, PREVIEW_CHARACTERS))).slice(0, PREVIEW_CHARACTERS), isBinary: text === null };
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
