// A line-by-line comparison of two values.

import { asText, toHex } from "./bytes.js";
import { h, plural } from "./dom.js";

const CELLS_MAX = 4_000_000; // a larger changed region is shown as one removal and one addition
const CONTEXT_LINES = 3;
const CONTEXT_CHARACTERS = 60;
const LINES_MAX = 2000;

/** Return [sign, line] pairs, where the sign is " ", "-" or "+". */
export function diffLines(before, after) {
  const [head, tail] = commonEnds(before, after);
  const [a, b] = [before, after].map((lines) => lines.slice(head, lines.length - tail));
  const changed = a.length * b.length > CELLS_MAX ? [...signed("-", a), ...signed("+", b)] : align(a, b);
  return [...signed(" ", before.slice(0, head)), ...changed, ...signed(" ", before.slice(before.length - tail))];
}

/** The lengths of the common start and end of two lists or strings. They do not overlap. */
function commonEnds(one, other) {
  const shortest = Math.min(one.length, other.length);
  let [head, tail] = [0, 0];
  while (head < shortest && one[head] === other[head]) head++;
  while (head + tail < shortest && one.at(-1 - tail) === other.at(-1 - tail)) tail++;
  return [head, tail];
}

const signed = (sign, lines) => lines.map((line) => [sign, line]);

/** Align two lists by their longest common subsequence. */
function align(a, b) {
  const common = Array.from({ length: a.length + 1 }, () => new Uint16Array(b.length + 1));
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] = a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const lines = [];
  let [i, j] = [0, 0];
  while (i < a.length && j < b.length) {
    const sign = a[i] === b[j] ? " " : common[i + 1][j] >= common[i][j + 1] ? "-" : "+";
    lines.push([sign, sign === "+" ? b[j] : a[i]]);
    if (sign !== "+") i++;
    if (sign !== "-") j++;
  }
  return [...lines, ...signed("-", a.slice(i)), ...signed("+", b.slice(j))];
}

/** Split both values the same way. Compact JSON is split between fields; parsing it would round large numbers. */
function toLines(values) {
  const texts = values.map(asText);
  if (texts.includes(null)) return values.map((bytes) => toHex(bytes).split("\n"));
  const isCompactJson = texts.every((text) => /^[[{].*\n?$/.test(text));
  return texts.map((text) => text.split(isCompactJson ? /(?<=,)(?= ?["{])/ : "\n"));
}

/** Add to each line the one that it replaces or that replaces it, by their order in a run of changes. */
function withCounterparts(lines) {
  let [removed, paired] = [[], 0];
  for (const line of lines) {
    if (line[0] === " ") [removed, paired] = [[], 0];
    else if (line[0] === "-") removed.push(line);
    else if (paired < removed.length) [line[2], removed[paired++][2]] = [removed[paired][1], line[1]];
  }
  return lines;
}

const isLong = (text) => text.length > 2 * CONTEXT_CHARACTERS;
const startOf = (text) => (isLong(text) ? `${text.slice(0, CONTEXT_CHARACTERS).replace(/\p{Cs}/u, "")}…` : text);
const endOf = (text) => (isLong(text) ? `…${text.slice(-CONTEXT_CHARACTERS).replace(/\p{Cs}/u, "")}` : text);

/** The nodes of a line. The unchanged parts of a long one are shortened, or they would push the change out of view. */
function nodesOf(sign, line, counterpart) {
  if (sign === " ") return [startOf(line.replace("\r", ""))];
  const [own, other] = [line, counterpart ?? ""].map((text) => text.replace("\r", "␍"));
  if (!isLong(own) || !other) return [own];
  const characters = [...own];
  const [head, tail] = commonEnds(characters, [...other]);
  const part = (from, to) => characters.slice(from, to).join("");
  return [endOf(part(0, head)), h("b", {}, part(head, characters.length - tail)), startOf(part(characters.length - tail))];
}

/** Render the changes between two byte arrays, with a few lines of context. */
export const renderDiff = (before, after) => h("div", { class: "diff", tabIndex: 0 }, ...elementsOf(before, after));

function elementsOf(before, after) {
  const lines = withCounterparts(diffLines(...toLines([before, after])));
  const isChange = ([sign]) => sign !== " ";
  const note = (text) => h("div", { class: "hint" }, text);
  if (!lines.some(isChange)) return [note("The values are identical.")];
  const elements = [];
  let skipped = 0;
  for (const [at, [sign, line, counterpart]] of lines.entries()) {
    if (!lines.slice(Math.max(0, at - CONTEXT_LINES), at + CONTEXT_LINES + 1).some(isChange)) {
      skipped += 1;
      continue;
    }
    if (elements.length >= LINES_MAX) return [...elements, note(`${plural(lines.length - at, "more line")} not shown`)];
    if (skipped) elements.push(note(plural(skipped, "unchanged line")));
    skipped = 0;
    elements.push(h({ "+": "ins", "-": "del", " ": "div" }[sign], { translate: false }, `${sign} `, ...nodesOf(sign, line, counterpart)));
  }
  return skipped ? [...elements, note(plural(skipped, "unchanged line"))] : elements;
}
