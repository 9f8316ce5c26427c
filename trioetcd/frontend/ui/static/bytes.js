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

// Invisible or misleading characters: controls, bidirectional marks, unusual spaces, fillers and variation selectors.
const INVISIBLE = /[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}\u2800]/u;
// Dashes, slashes, colons and Latin letters that fonts draw like ASCII.
const LIKE_ASCII = /[\u2010-\u2015\u2212\u2044\u2215\u2236\ua789\u01c0\u01c3\u0251\u0261]/;
// Greek and Cyrillic letters that fonts draw like Latin ones.
const LIKE_LATIN = /[ΑΒΕΖΗΙΚΜΝΟΡΤΥΧοϲϳνЅІЈАВЕКМНОРСТУХаеорсухѕіјһӀӏԁԚԛԜԝЁёЇї]/;

/** Format a key as one line, with `\\` for a backslash, and `\x00` for a byte that is invisible or imitates another. */
export function showKey(bytes) {
  if (bytes.every((byte) => byte > 0x20 && byte < 0x7f && byte !== 0x5c)) return strict.decode(bytes); // the usual case
  const characters = [];
  for (let at = 0; at < bytes.length; ) {
    const part = bytes.subarray(at, at + lengthAt(bytes, at));
    characters.push(decodeOne(part) ?? escaped(part));
    at += part.length;
  }
  let cluster = ""; // the last letter with its accents
  const shown = characters.map((character, at) => {
    if (character === " ") {
      cluster = "";
      return (characters[at - 1] ?? " ") === " " || (characters[at + 1] ?? " ") === " " ? "\\x20" : " ";
    }
    const joined = cluster + character;
    const isMisleading = INVISIBLE.test(character) || joined.normalize() !== joined || imitatesAscii(character);
    if (!isMisleading) cluster = /\p{M}/u.test(character) ? joined : character;
    return isMisleading ? escaped(fromText(character)) : character === "\\" ? "\\\\" : character;
  });
  return shown.join("").replace(/\p{L}+/gu, showWord);
}

/** Full-width forms are also compatible with ASCII, but they look different. */
function imitatesAscii(character) {
  return LIKE_ASCII.test(character) || (/[^\0-\x7f\uff00-\uffef]/.test(character) && /^[ -~]+$/.test(character.normalize("NFKC")));
}

/** Escape the letters that look Latin, unless the rest of the word shows that it is Greek or Cyrillic. */
function showWord(word) {
  if (!LIKE_LATIN.test(word)) return word;
  const scripts = [/\p{sc=Latin}/u, /\p{sc=Greek}/u, /\p{sc=Cyrillic}/u].filter((script) => script.test(word));
  const isEvident = scripts.length === 1 && [...word].some((letter) => scripts[0].test(letter) && !LIKE_LATIN.test(letter));
  return isEvident ? word : word.replace(new RegExp(LIKE_LATIN, "g"), (letter) => escaped(fromText(letter)));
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

/** Decode a value, or return null if a text area would alter it (control bytes, or a carriage return that ends no line). */
export function asText(bytes) {
  const text = decodeOne(bytes);
  return text === null || /[\0-\b\v\f\u000e-\u001f\u007f-\u009f]|\r(?!\n)/.test(text) ? null : text;
}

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

/** Whether a range end means that there is no upper bound. */
export const isUnbounded = (end) => end.length === 1 && end[0] === 0;

/** Whether a key is before a range end. */
export const isBefore = (key, end) => isUnbounded(end) || compare(key, end) < 0;
