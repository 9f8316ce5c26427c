// Displays and accepts the names of keys, and marks invisible characters. A name is a string from `nameOf`.

import { fromName, nameOf, parseHex, toHex } from "./bytes.js";
import { h, setValue } from "./dom.js";

const VALUE_MARKS_MAX = 100; // in one line, or in one change

const BLANK = /[\p{Z}\u2800]/u.source;
const INVISIBLE = /[\p{Cc}\p{Cs}\p{Zl}\p{Zp}\p{Default_Ignorable_Code_Point}\ufff9-\ufffc]/u.source;
// Invisible characters that are part of the spelling, because they shape their neighbors.
const SHAPING = [
  /(?=\p{Emoji}[^\0-\x7f])\p{RGI_Emoji}/v,
  /[\p{Extended_Pictographic}\p{sc=Han}\p{sc=Myanmar}]\p{Variation_Selector}/u,
  /(?<=\p{sc=Mongolian})[\u180b-\u180f]/u,
  /(?<=[\p{scx=Arabic}\p{sc=Syriac}\p{sc=Nko}\p{sc=Mongolian}])(?:\u200d|\u200c(?=\p{L}))/u,
  /(?<=[\p{M}--\p{sc=Inherited}])[\u200c\u200d]|[\u200c\u200d](?=[\p{M}--\p{sc=Inherited}])/v, // beside a sign of an Indic script
].map((pattern) => pattern.source).join("|");
const MARKED = new RegExp(`(${SHAPING})|${INVISIBLE}|^${BLANK}+|(?<!${BLANK})${BLANK}+$`, "gv");
const IN_VALUE = new RegExp(`(${SHAPING}|[\\t\\n ]|\\r(?=\\n))|${INVISIBLE}|${BLANK}`, "gv");
const IN_CHANGE = new RegExp(`(${SHAPING}| )|${INVISIBLE}|${BLANK}`, "gv");

const RTL = "[\\u0590-\\u08ff\\ufb1d-\\ufdff\\ufe70-\\ufefc\\u{10800}-\\u{10fff}\\u{1e800}-\\u{1efff}]";
const NOT_LTR = `[^\\/[\\p{L}--${RTL}]]`;
// All of a part between slashes if its letters are right-to-left, and otherwise each such phrase in it.
const RIGHT_TO_LEFT = new RegExp(`((?<=^|/)(?=${NOT_LTR}*?${RTL})${NOT_LTR}+(?=/|$)|${RTL}(?:${NOT_LTR}*${RTL})?)`, "v");

function labelOf(character) {
  const bytes = fromName(character);
  if (character === " ") return "space";
  return (bytes.length === 1 ? toHex(bytes) : `U+${character.codePointAt(0).toString(16).padStart(4, "0")}`).toUpperCase();
}

const markOf = (characters) => h("mark", { title: "An invisible character, or a byte that is not text" }, Array.from(characters, labelOf).join(" "));

/** The nodes of a value, with marks for invisible characters and unusual spaces. In a change, tabs are marked too. */
export function markedValue(text, isChange = false) {
  const nodes = [];
  let from = 0;
  for (const { 0: found, 1: isPlain, index } of text.matchAll(isChange ? IN_CHANGE : IN_VALUE)) {
    if (isPlain) continue;
    if (nodes.length >= 2 * VALUE_MARKS_MAX) break;
    nodes.push(text.slice(from, index), markOf(found));
    from = index + found.length;
  }
  return [...nodes, text.slice(from)];
}

/** The element of a name. Every visible character is itself, and a mark stands for anything that would go unseen. */
export function keyName(name) {
  const marks = [];
  const text = name.replace(MARKED, (found, shaping) => {
    if (shaping) return found;
    marks.push(markOf(found));
    return "\0"; // a name's own NUL is marked too, so each one in the result stands for a mark
  });
  const element = h("span", { class: "spelled", translate: false });
  let next = 0;
  // Without isolation, right-to-left words would change places with their neighbors, and folders with their keys.
  text.split(RIGHT_TO_LEFT).forEach((run, at) => {
    const parent = at % 2 ? element.appendChild(h("bdi", { dir: "rtl" })) : element;
    for (const part of run.split(/(\0)/)) parent.append(part === "\0" ? marks[next++] : part);
  });
  return element;
}

/** A text field cannot hold line ends or invalid UTF-8, and does not show other controls. */
const isTypable = (name) => !/[\p{Cc}\p{Cs}]/u.test(name);

/** A field for a name, which is literal text unless the user chooses hexadecimal. Invalid input blocks its form. */
export class NameField {
  constructor(id, label, { onInput, ...properties } = {}) {
    this.name = ""; // also while the input is invalid
    this.input = h("input", { id, spellcheck: false, autocomplete: "off", ...properties, oninput: () => {
      this.read();
      onInput?.(this.name);
    } });
    this.isHex = h("input", { type: "checkbox", id: `${id}-hex`, "aria-label": `${label} in hexadecimal`, onchange: () => this.convert() });
    this.failure = h("p", { class: "failure", role: "alert", hidden: true });
    this.element = h("div", { class: "field" },
      h("div", { class: "field-head" }, h("label", { for: id }, label), h("label", {}, this.isHex, "Hex")), this.input, this.failure);
  }

  read() {
    const { value } = this.input;
    let problem = "";
    try {
      this.name = this.isHex.checked ? nameOf(parseHex(value)) : value.toWellFormed();
    } catch (error) {
      [this.name, problem] = ["", error.message];
    }
    this.input.setCustomValidity(problem);
    this.failure.hidden = true;
  }

  /** Replace the input. It is hexadecimal only if the name needs that. */
  set(name, isHex = !isTypable(name)) {
    this.isHex.checked = isHex;
    setValue(this.input, isHex ? toHex(fromName(name)).replaceAll("\n", " ") : name);
    this.read();
  }

  /** Display the same bytes in the other format, or else stay in hexadecimal. */
  convert() {
    const problem = this.input.validationMessage || (isTypable(this.name) ? "" : "These bytes cannot be edited as text.");
    if (this.isHex.checked || !problem) return this.set(this.name, this.isHex.checked);
    this.isHex.checked = true;
    Object.assign(this.failure, { hidden: false, textContent: problem });
  }
}
