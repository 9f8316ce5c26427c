// A comparison of two values, line by line, and then word by word within each changed line.

import { asReadable, escaped, toHex } from "./bytes.js";
import { directionOf, h, plural } from "./dom.js";
import { indentJson, isJson } from "./json.js";
import { markedValue } from "./names.js";

// A region that takes more steps to align is shown as one removal and one addition.
const STEPS_MAX = 8_000_000;
const STEPS_PER_WORD = 50; // keeps the time for all lines together linear
const CONTEXT_LINES = 3;
const CONTEXT_CHARACTERS = 60;
const LINES_MAX = 2000;

// A word, or else one character with its marks. Longer runs of letters, as in Base64 or Chinese, are not words.
const WORD = /(?=[^\0-\x7f])\p{RGI_Emoji}|(?<![\p{L}\p{N}\p{M}])[\p{L}\p{N}\p{M}]{1,32}(?![\p{L}\p{N}\p{M}])|.\p{M}*/gsv;

/** Return [sign, line] pairs, where the sign is " ", "-" or "+". In each run of changes, the removals come first. */
export function diffLines(before, after, stepsMax = STEPS_MAX) {
  const [head, tail] = commonEnds(before, after);
  const [a, b] = [before, after].map((lines) => lines.slice(head, lines.length - tail));
  const parts = [signed(" ", before.slice(0, head))];
  let [i, j] = [0, 0];
  for (const [x, y, length] of [...commonRuns(a, b, stepsMax), [a.length, b.length, 0]]) {
    parts.push(signed("-", a.slice(i, x)), signed("+", b.slice(j, y)), signed(" ", a.slice(x, x + length)));
    [i, j] = [x + length, y + length];
  }
  return [...parts.flat(), ...signed(" ", before.slice(before.length - tail))];
}

/** The lengths of the common start and end of two lists. They do not overlap. */
function commonEnds(one, other) {
  const shortest = Math.min(one.length, other.length);
  let [head, tail] = [0, 0];
  while (head < shortest && one[head] === other[head]) head++;
  while (head + tail < shortest && one.at(-1 - tail) === other.at(-1 - tail)) tail++;
  return [head, tail];
}

const signed = (sign, lines) => lines.map((line) => [sign, line]);

/**
 * The runs of a longest common subsequence, as [start in a, start in b, length], or none if that takes too many steps.
 *
 * This is the greedy algorithm of Myers, "An O(ND) Difference Algorithm and Its Variations". Unlike a table of all pairs,
 * it is fast for a few changes that are far apart.
 */
function commonRuns(a, b, stepsMax) {
  const ends = []; // ends[edits][added]: how far into `a` a path gets with that many edits, of which `added` are additions
  const isAddition = (edits, added) => added === edits || (added > 0 && ends[edits - 1][added - 1] > ends[edits - 1][added]);
  const runStart = (edits, added) => edits && (isAddition(edits, added) ? ends[edits - 1][added - 1] : ends[edits - 1][added] + 1);
  const trace = (edits, added) => {
    const runs = [];
    for (; edits >= 0; edits--) {
      const x = runStart(edits, added);
      if (ends[edits][added] > x) runs.push([x, x + 2 * added - edits, ends[edits][added] - x]);
      if (isAddition(edits, added)) added--;
    }
    return runs.reverse();
  };
  for (let [edits, steps] = [0, 0]; steps <= stepsMax; edits++) {
    ends.push(new Int32Array(edits + 1));
    for (let added = 0; added <= edits; added++) {
      let x = runStart(edits, added);
      let y = x + 2 * added - edits;
      for (steps++; x < a.length && y < b.length && a[x] === b[y]; x++, y++) steps++;
      ends[edits][added] = x;
      if (x >= a.length && y >= b.length) return trace(edits, added);
    }
  }
  return [];
}

/** The whitespace after the first bracket and the first colon, which shows how JSON is formatted. */
const layoutOf = (text) => `${text.match(/[[{](\s*)/)[1]},${text.match(/":(\s*)/)?.[1] ?? ""}`;

/** Indent both texts alike if they are JSON in different formats, and otherwise return null. Their ends are kept. */
function reindented(texts) {
  if (!texts.every((text) => /^\s*[[{]/.test(text) && isJson(text)) || layoutOf(texts[0]) === layoutOf(texts[1])) return null;
  return texts.map((text) => indentJson(text) + text.slice(text.trimEnd().length));
}

/** Split both values the same way. Compact JSON is split between fields; parsing it would round large numbers. */
function toLines(texts) {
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
const endsOf = (text) => (text.length > 4 * CONTEXT_CHARACTERS ? startOf(text) + endOf(text).slice(1) : text);

/** The nodes of a line. The unchanged parts of a long one are shortened, or they would push the changes out of view. */
function nodesOf(sign, line, counterpart) {
  if (sign === " ") return [startOf(line.replace("\r", ""))];
  if (counterpart === undefined) return markedValue(line.replace("\r", "␍"));
  const [a, b] = (sign === "-" ? [line, counterpart] : [counterpart, line]).map((text) => text.replace("\r", "␍").match(WORD) ?? []);
  const runs = []; // the other side's runs stay in the list, so that their places keep some context
  for (const [kind, word] of diffLines(a, b, Math.min(STEPS_MAX, STEPS_PER_WORD * (a.length + b.length)))) {
    if (runs.at(-1)?.kind === kind) runs.at(-1).text += word;
    else runs.push({ kind, text: word });
  }
  return runs.map(({ kind, text }, at) => {
    if (kind !== " ") return kind === sign ? h("b", {}, ...markedValue(text, true)) : "";
    return (at === 0 ? endOf : at === runs.length - 1 ? startOf : endsOf)(text);
  });
}

const note = (text) => h("div", { class: "hint" }, text);

/** Render the changes between two byte arrays, with a few lines of context. */
export function renderDiff(before, after) {
  const decoded = [before, after].map(asReadable);
  const shown = decoded.includes(null) ? null : decoded.map(escaped);
  // An escaped byte looks like the text that stands for it.
  const texts = shown && (shown[0] !== shown[1] || decoded[0] === decoded[1]) ? shown : [before, after].map(toHex);
  const indented = reindented(texts);
  let elements = elementsOf(indented ?? texts);
  if (!elements.length) elements = [note(indented ? "The values differ only in the formatting of their JSON." : "The values are identical.")];
  else if (texts[0].normalize() === texts[1].normalize()) elements.unshift(note("The values look the same, but compose their letters from different Unicode characters."));
  else if (indented) elements.unshift(note("Both values are shown indented, because their JSON is formatted differently."));
  return h("div", { class: "diff", tabIndex: 0 }, ...elements);
}

function elementsOf(texts) {
  const lines = withCounterparts(diffLines(...toLines(texts)));
  const isChange = ([sign]) => sign !== " ";
  if (!lines.some(isChange)) return [];
  const dir = directionOf(texts[1]);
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
    const content = h("span", { dir }, ...nodesOf(sign, line, counterpart));
    elements.push(h({ "+": "ins", "-": "del", " ": "div" }[sign], { translate: false }, h("span", {}, `${sign} `), content));
  }
  return skipped ? [...elements, note(plural(skipped, "unchanged line"))] : elements;
}
