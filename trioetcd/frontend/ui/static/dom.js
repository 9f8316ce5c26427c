// DOM and formatting helpers. The dashboard never parses a string as HTML.

/** Create an element from properties (`class`, `aria-*`, `on*` or any DOM property) and child nodes or text. */
export function h(tag, properties = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(properties)) {
    if (value === undefined || value === null) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "class" || name === "for" || name === "role" || name.includes("-")) element.setAttribute(name, value);
    else element[name] = value;
  }
  element.append(...children.filter((child) => child !== undefined && child !== null && child !== false));
  return element;
}

const SVG = "http://www.w3.org/2000/svg";

/** Create an SVG element. */
export function svg(tag, attributes = {}, ...children) {
  const element = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Set text only if it changed, so that selections and screen readers are not disturbed. */
export function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Show an error in a status line. The next `setText` restores the line's own look. */
export function setFailure(element, text) {
  element.replaceChildren(h("span", { class: "failure" }, text));
}

/** Set a field's value only if it changed, and keep the selection. */
export function setValue(field, value) {
  if (field.value === value) return;
  const { selectionStart, selectionEnd } = field;
  field.value = value;
  if (document.activeElement === field) field.setSelectionRange(selectionStart, selectionEnd);
}

/** The `dir` of an element that displays a value. It follows the first letter, except that JSON runs from left to right. */
export const directionOf = (text) => (/^\s*(\[\s*)*(\{\s*"|\[\s*")/.test(text) ? "ltr" : "auto");

/** Make a list's children match `names`. Existing elements are reused, which preserves focus and scroll position. */
export function reconcile(list, names, make) {
  const known = new Map(Array.from(list.children, (element) => [element.dataset.name, element]));
  let next = list.firstElementChild;
  for (const name of names) {
    let element = known.get(name);
    known.delete(name);
    if (element && element === next) {
      next = next.nextElementSibling;
      continue;
    }
    if (!element) {
      element = make(name);
      element.dataset.name = name;
    }
    list.insertBefore(element, next);
  }
  for (const element of known.values()) element.remove();
}

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** 12,345 */
export const count = (number) => whole.format(number);

/** Format with about three significant digits: 0.042, 1.37, 25.1, 1,204. */
export function figure(number) {
  if (number === 0) return "0";
  const size = Math.abs(number);
  return size >= 100 ? whole.format(number) : number.toFixed(size >= 10 ? 1 : size >= 1 ? 2 : 3);
}

/** "1 key", "2 keys" */
export const plural = (number, one, many = `${one}s`) => `${count(number)} ${number === 1 ? one : many}`;

/** 1536 is "1.5 KiB". */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit++) bytes /= 1024;
  return `${unit === 0 || bytes >= 100 ? Math.round(bytes) : bytes.toFixed(1)} ${units[unit]}`;
}

/** 3700 is "1 h 1 min". */
export function duration(seconds) {
  const parts = [["d", 86400], ["h", 3600], ["min", 60], ["s", 1]];
  let left = Math.max(0, Math.floor(seconds));
  const words = [];
  for (const [name, length] of parts) {
    if (left >= length || (name === "s" && !words.length)) {
      words.push(`${Math.floor(left / length)} ${name}`);
      left %= length;
    }
  }
  return words.slice(0, 2).join(" ");
}
