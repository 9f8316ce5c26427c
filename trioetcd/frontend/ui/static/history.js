// The earlier versions of one key, and the differences between them.

import { call } from "./api.js";
import { preview, toBase64 } from "./bytes.js";
import { renderDiff } from "./diff.js";
import { count, h, reconcile, setText } from "./dom.js";
import { versionOf } from "./editor.js";

const STEP_VERSIONS = 10;
const LIVE_VERSIONS_MAX = 200;
const OUT_OF_RANGE = 11; // the gRPC status code of a compacted revision

export class History {
  constructor(key, { restore, signal }) {
    Object.assign(this, { key, restore, signal });
    this.entries = []; // { revision, version }, newest first and without gaps; a deletion's version is null
    this.failure = null; // of the last attempt to load older versions
    this.isLoading = false;
    this.list = h("ol", { class: "history" });
    this.end = h("p");
    this.older = h("button", { type: "button", onclick: () => this.loadOlder() });
    this.diff = h("section", { hidden: true });
    this.element = h("section", { class: "past", hidden: true }, h("h4", {}, "History"), this.list, this.end, this.older, this.diff);
  }

  /** Continue from a version that was just read. If it is not the newest one listed, others may have been missed. */
  resume(version) {
    if (this.entries[0]?.version?.revision !== version?.revision) this.restart(version);
  }

  /** List only `version` and its predecessors, or nothing if it is null. */
  restart(version) {
    Object.assign(this, { entries: version ? [{ revision: version.revision, version }] : [], failure: null, isLoading: false });
    this.diff.hidden = true;
    this.loadOlder();
  }

  /** Add the entries of consecutive watch events. */
  add(entries) {
    const newest = this.entries[0]?.revision ?? 0n;
    this.entries.unshift(...entries.filter((entry) => entry.revision > newest).slice(-LIVE_VERSIONS_MAX).reverse());
    if (this.entries.length > LIVE_VERSIONS_MAX) {
      Object.assign(this, { entries: this.entries.slice(0, LIVE_VERSIONS_MAX), failure: null, isLoading: false });
    }
    this.draw();
  }

  get hasOlder() {
    return this.entries.length > 0 && this.entries.at(-1).version?.number !== 1;
  }

  async readBefore(revision) {
    const { kvs } = await call("kv/range", { key: toBase64(this.key), revision: String(revision - 1n) }, this.signal);
    return versionOf(kvs?.[0]);
  }

  /** Load earlier versions until the key's creation or the compact revision. */
  async loadOlder() {
    if (this.isLoading) return;
    const { entries } = this;
    Object.assign(this, { isLoading: true, failure: null });
    for (let step = 0; step < STEP_VERSIONS && this.hasOlder && !this.failure; step++) {
      this.draw();
      const { version, error } = await this.readBefore(entries.at(-1).revision).then((version) => ({ version }), (error) => ({ error }));
      if (entries !== this.entries) return;
      if (version) entries.push({ revision: version.revision, version });
      else this.failure = error ?? { code: OUT_OF_RANGE }; // a restored or imported key can lack its earlier versions
    }
    this.isLoading = false;
    this.draw();
  }

  async showDiff(version) {
    this.compared = version;
    const children = await this.readBefore(version.revision).then((previous) => (previous ? [
      h("h4", {}, `Changes from revision ${count(previous.revision)} to ${count(version.revision)}`),
      renderDiff(previous.bytes, version.bytes),
    ] : [h("p", { class: "hint" }, "The previous version is no longer stored.")]),
    (error) => [h("p", { class: "failure" }, `The previous version could not be read: ${error.message}`)]);
    if (this.compared !== version) return;
    this.diff.replaceChildren(...children);
    this.diff.hidden = false;
    this.diff.scrollIntoView({ block: "nearest" });
  }

  draw() {
    const entries = new Map(this.entries.map((entry) => [String(entry.revision), entry]));
    reconcile(this.list, entries.keys(), (name) => this.lineOf(entries.get(name)));
    const isCompacted = this.failure?.code === OUT_OF_RANGE;
    this.element.hidden = !entries.size;
    this.end.hidden = !this.failure;
    this.end.className = isCompacted ? "hint" : "failure";
    setText(this.end, isCompacted ? "Earlier versions have been compacted." : `Earlier versions could not be read: ${this.failure?.message}`);
    this.older.hidden = !this.hasOlder || isCompacted || this.isLoading;
    setText(this.older, this.failure ? "Try again" : "Show older");
  }

  lineOf({ revision, version }) {
    const label = h("span", { class: "revision" }, count(revision));
    if (!version) return h("li", {}, label, h("span", { class: "deleted" }, "deleted"));
    const { text, isBinary } = preview(version.bytes);
    return h("li", {}, label, h("code", { class: isBinary || !text ? "bytes" : "", translate: !text }, text || "empty"),
      version.number > 1 && h("button", { type: "button", class: "link", "aria-label": `Show the changes in revision ${revision}`, onclick: () => this.showDiff(version) }, "Diff"),
      h("button", { type: "button", class: "link restore", "aria-label": `Edit the value of revision ${revision}`, onclick: () => this.restore(version) }, "Edit"));
  }
}
