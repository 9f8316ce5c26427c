// This member's Trio task tree, with where and how long each task has been waiting.

import { get } from "./api.js";
import { duration, h, plural, setFailure, setText } from "./dom.js";
import { explanationOf } from "./errors.js";

const INTERVAL_MS = 2000;

export class TasksView {
  constructor() {
    this.title = "Tasks";
    this.filter = h("input", { type: "search", id: "task-filter", oninput: () => this.draw() });
    this.live = h("input", { type: "checkbox", checked: true, id: "task-live" });
    this.found = h("p", { class: "found", role: "status" });
    this.tree = h("div", { class: "tree", translate: false });
    this.tasks = [];
    this.element = h("div", { class: "panel tasks" },
      h("header", { class: "bar" },
        h("div", { class: "field" }, h("label", { for: "task-filter" }, "Filter tasks"), this.filter),
        h("label", { class: "check" }, this.live, "Live"), this.found),
      this.tree);
  }

  async show(_, signal) {
    while (!signal.aborted) {
      if (this.live.checked || !this.tasks.length) {
        try {
          this.tasks = await get("debug/tasks?json", signal);
          this.tree.classList.remove("outdated");
          this.draw();
        } catch (error) {
          if (signal.aborted) return;
          this.tree.classList.add("outdated");
          setFailure(this.found, `Could not read the tasks: ${explanationOf(error)}`);
        }
      }
      await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
    }
  }

  draw() {
    const wanted = this.filter.value.toLowerCase();
    const root = { depth: -1, children: [] };
    const path = [root];
    for (const task of this.tasks) {
      const node = { ...task, children: [] };
      path.length = task.depth + 1;
      if (task.nursery && task.nursery !== path.at(-1).opens) {
        // The nurseries of one task are nested, and arrive from the outside in. So this one takes the later siblings too.
        const nursery = { opens: task.nursery, children: [] };
        path.pop().children.push(nursery);
        path.push(nursery);
      }
      path.at(-1).children.push(node);
      path.push(node);
    }
    const fits = (node) => !node.opens && `${node.name} ${node.waits_at} ${node.nursery}`.toLowerCase().includes(wanted);
    const prune = (node) => {
      node.children = node.children.filter(prune);
      return node.children.length > 0 || fits(node);
    };
    root.children = root.children.filter(prune);
    this.tree.replaceChildren(list(root.children));
    setText(this.found, plural(this.tasks.length, "task"));
  }
}

/** Tasks with the same name and wait location share one line. */
function list(nodes) {
  const groups = new Map();
  for (const node of nodes) {
    const key = node.children.length ? node : `${node.name}\n${node.waits_at}`;
    groups.set(key, [...(groups.get(key) ?? []), node]);
  }
  return h("ul", {}, ...Array.from(groups.values(), (same) => {
    const [first] = same;
    if (first.opens) return h("li", {}, h("div", { class: "nursery" }, `${first.opens} nursery`), list(first.children));
    const longest = Math.max(...same.map((one) => one.waits_seconds));
    return h("li", {},
      h("div", { class: "task" },
        h("span", { class: "name" }, first.name.replace(/^trioetcd\./, "")), same.length > 1 && h("span", { class: "times" }, `× ${same.length}`),
        h("span", { class: "where" }, `${first.waits_at.replace(/^trioetcd\./, "")}${first.waits_for && `, ${first.waits_for}`}`),
        longest >= 1 && h("span", { class: "since" }, duration(longest))),
      first.children.length > 0 && list(first.children));
  }));
}
