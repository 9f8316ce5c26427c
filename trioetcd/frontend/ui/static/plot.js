// A time-series plot with one line per member. The legend repeats the values as text for screen readers.

import { count, duration, figure, h, setText, svg } from "./dom.js";

const WINDOW_MS = 180_000;
const FIRST_WINDOW_MS = 30_000; // the window starts short so that a new plot does not look empty
const WIDTH = 600;
const HEIGHT = 120;
const LEVELS = [1, 0.5, 0]; // the grid lines from top to bottom, as parts of the range
const levelFormat = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 2 });

export class Plot {
  /** With `isCount`, the values are whole numbers. */
  constructor({ title, unit, about, isCount = false }) {
    this.lines = new Map(); // id -> { name, color, points: [[time, value or null]], path, value }
    this.unit = unit;
    this.isCount = isCount;
    this.cursor = null; // the time under the pointer
    this.began = Date.now();
    this.levels = LEVELS.map(() => h("span"));
    this.mark = svg("line", { class: "cursor", y1: 0, y2: HEIGHT, visibility: "hidden" });
    this.drawing = svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
      ...LEVELS.map((part) => svg("line", { class: "grid", x1: 0, x2: WIDTH, y1: part * HEIGHT, y2: part * HEIGHT })), this.mark);
    this.legend = h("ul", { class: "legend" });
    this.when = h("span", { class: "when" });
    this.area = h("div", { class: "area", tabIndex: 0, role: "group", "aria-label": `${title}: use the left and right arrow keys to move through time` },
      this.drawing);
    this.element = h("section", { class: "plot panel" },
      h("header", {}, h("h3", { title: about }, title), h("span", { class: "unit" }, unit), this.when),
      h("div", { class: "chart" }, h("div", { class: "levels", "aria-hidden": "true" }, ...this.levels), this.area), this.legend);
    this.area.addEventListener("pointermove", (event) => {
      const box = this.area.getBoundingClientRect();
      this.point(Date.now() - this.window * (1 - (event.clientX - box.left) / box.width));
    });
    this.area.addEventListener("pointerleave", () => this.point(null));
    this.area.addEventListener("blur", () => this.point(null));
    this.area.addEventListener("keydown", (event) => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (event.key === "Escape") this.point(null);
      if (!step) return;
      event.preventDefault();
      const next = (this.cursor ?? Date.now()) + step * 5000;
      this.point(next >= Date.now() ? null : Math.max(next, Date.now() - this.window));
    });
  }

  get window() {
    return Math.min(WINDOW_MS, Math.max(FIRST_WINDOW_MS, Date.now() - this.began));
  }

  /** Append a point; null is a gap. `id` is a member ID, followed by a space and a suffix for a dashed second line. */
  add(id, name, color, value, now) {
    let line = this.lines.get(id);
    if (!line && value === null) return;
    if (!line) {
      const look = `color-${color}${id.includes(" ") ? " high" : ""}`;
      const path = svg("path", { class: `line ${look}` });
      const text = h("b");
      const label = h("span", { translate: false });
      this.drawing.insertBefore(path, this.mark);
      const item = h("li", { class: look }, label, " ", text);
      item.style.order = color;
      this.legend.append(item);
      line = { path, text, label, item, points: [] };
      this.lines.set(id, line);
    }
    setText(line.label, name);
    line.points.push([now, value]);
    while (line.points.length > 2 && line.points[1][0] < now - WINDOW_MS) line.points.shift();
  }

  /** End every line, so that it is not drawn across a time without samples. */
  interrupt(now) {
    for (const { points } of this.lines.values()) if (points.at(-1)[1] !== null) points.push([now, null]);
    this.draw(now);
  }

  /** Remove the lines of members that are not in `ids`. */
  keep(ids) {
    for (const [id, line] of this.lines) {
      if (ids.has(id.split(" ")[0])) continue;
      line.path.remove();
      line.item.remove();
      this.lines.delete(id);
    }
  }

  point(time) {
    this.cursor = time;
    this.draw(Date.now());
  }

  draw(now) {
    const values = [...this.lines.values()].flatMap((line) => line.points.map(([, value]) => value ?? 0));
    let top = nice(Math.max(0, ...values));
    if (this.isCount) top += top % 2; // keeps the midpoint whole
    LEVELS.forEach((part, at) => setText(this.levels[at], levelFormat.format(part * top)));
    const { window } = this;
    const x = (time) => WIDTH * (1 - (now - time) / window);
    for (const line of this.lines.values()) {
      let path = "";
      let isOpen = false;
      for (const [time, value] of line.points) {
        if (value !== null) path += `${isOpen ? "L" : "M"}${x(time).toFixed(1)} ${(HEIGHT * (1 - value / top)).toFixed(1)}`;
        isOpen = value !== null;
      }
      line.path.setAttribute("d", path);
      const at = this.cursor === null ? line.points.at(-1) : nearest(line.points, this.cursor);
      setText(line.text, at?.[1] == null ? "–" : (this.isCount ? count : figure)(at[1]));
    }
    setText(this.when, this.cursor === null ? `last ${duration(window / 1000)}` : `${Math.round((now - this.cursor) / 1000)} s ago`);
    this.mark.setAttribute("visibility", this.cursor === null ? "hidden" : "visible");
    if (this.cursor !== null) for (const end of ["x1", "x2"]) this.mark.setAttribute(end, x(this.cursor));
  }
}

function nearest(points, time) {
  return points.reduce((best, one) => (Math.abs(one[0] - time) < Math.abs(best[0] - time) ? one : best), points[0]);
}

/** Round up to 1, 2, 5, 10, 20, ... */
function nice(value) {
  if (value <= 0) return 1;
  const power = 10 ** Math.floor(Math.log10(value));
  return power * ([1, 2, 5, 10].find((step) => step * power >= value) ?? 10);
}
