// The earlier versions of one key, and the differences between them.

import { call, inspect } from "./api.js";
import { preview, toBase64 } from "./bytes.js";
import { renderDiff } from "./diff.js";
import { count, directionOf, h, reconcile, setText } from "./dom.js";
import { versionOf } from "./editor.js";
import { explanationOf } from "./errors.js";
import { markedValue } from "./names.js";

const STEP_VERSIONS = 10;
const LIVE_VERSIONS_MAX = 200;
const OUT_OF_RANGE = 11; // the gRPC status code of a compacted revision

export class History {
  constructor(key, { restore, signal }) {
    Object.assign(this, { key, restore, signal });
    this.entries = []; // { revision, version }, newest first and without gaps; a deletion's version is null
    this.hasOlder = false; // true until the start of the stored history is found
    this.failure = null; // of the last attempt to load older versions
    this.isLoading = false;
    this.list = h("ol", { class: "history" });
    this.end = h("p");
    this.command = h("code", { translate: false });
    this.leased = h("span", {}, " It skips the keys of leases that have ended.");
    this.undo = h("p", { class: "hint undo restore" }, "To put back all keys that this revision deleted, run ", this.command,
      " with this cluster's endpoints.", this.leased, " To put back only this key, select Edit beside a value, and save it.");
    this.final = h("p", { class: "hint" }, "If this key held a lock, a claim or a place in an election, putting it back does not restore that. Its owner must acquire it again.");
    this.older = h("button", { type: "button", onclick: () => this.loadOlder() });
    this.diff = h("section", { hidden: true });
    this.element = h("section", { class: "past", hidden: true }, h("h4", {}, "History"), this.list, this.undo, this.final, this.end, this.older, this.diff);
  }

  /** Continue from the version that was read at `revision`. If it is not the newest one listed, others may have been missed. */
  async resume(version, revision, signal) {
    const newest = version ? { revision: version.revision, version } : await this.readDeletion(revision, signal);
    const [listed] = this.entries;
    if (!newest || listed?.revision !== newest.revision || !listed.version !== !version) this.restart(newest);
  }

  /** List only an entry and its predecessors, or nothing. */
  restart(entry) {
    Object.assign(this, { entries: entry ? [entry] : [], hasOlder: Boolean(entry), failure: null, isLoading: false, compared: null });
    this.diff.replaceChildren();
    this.diff.hidden = true;
    this.loadOlder();
  }

  /** Add the entries of consecutive watch events. */
  add(entries) {
    const newest = this.entries[0]?.revision ?? 0n;
    const added = entries.filter((entry) => entry.revision > newest);
    this.entries.unshift(...added.slice(-LIVE_VERSIONS_MAX - 1).reverse());
    if (this.entries.length > LIVE_VERSIONS_MAX) {
      Object.assign(this, { entries: this.entries.slice(0, LIVE_VERSIONS_MAX), hasOlder: true, failure: null, isLoading: false });
    }
    this.draw();
  }

  async readBefore(revision) {
    const { kvs } = await call("kv/range", { key: toBase64(this.key), revision: String(revision - 1n) }, this.signal);
    return versionOf(kvs?.[0]);
  }

  /** The entry of the deletion because of which the key is absent at `revision`, or null if none is stored. */
  async readDeletion(revision, signal) {
    const { deletions: [found] } = await inspect("deletions", { key: toBase64(this.key), revision: String(revision) }, signal);
    return found ? { revision: BigInt(found.revision), version: null } : null;
  }

  /** The entry before those listed, or null if there is none. */
  async readOlder() {
    const oldest = this.entries.at(-1);
    if (oldest.version?.number === 1) return this.readDeletion(oldest.revision - 1n, this.signal);
    const version = await this.readBefore(oldest.revision);
    if (!version) throw Object.assign(new Error("a restored or imported key can lack its earlier versions"), { code: OUT_OF_RANGE });
    return { revision: version.revision, version };
  }

  /** Load earlier versions until the key's first creation or the compact revision. */
  async loadOlder() {
    if (this.isLoading) return;
    const { entries } = this;
    Object.assign(this, { isLoading: true, failure: null });
    // One more step after a creation spares the user a "Show older" that shows nothing.
    for (let step = 0; this.hasOlder && !this.failure && (step < STEP_VERSIONS || entries.at(-1).version?.number === 1); step++) {
      this.draw();
      const { entry, error } = await this.readOlder().then((entry) => ({ entry }), (error) => ({ error }));
      if (entries !== this.entries) return;
      if (error) this.failure = error;
      else if (entry) entries.push(entry);
      else this.hasOlder = false;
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
    (error) => [h("p", { class: "failure" }, `The previous version could not be read: ${explanationOf(error)}`)]);
    if (this.compared !== version) return;
    this.diff.replaceChildren(...children);
    this.diff.hidden = false;
    this.diff.scrollIntoView({ block: "nearest" });
  }

  /** Find out, once, whether a copy can replace the deleted version. Only a key with a lease may be irreplaceable. */
  async checkDeletion(entry, version) {
    if ("isFinal" in entry) return;
    entry.isFinal = version.lease ? null : false;
    if (!version.lease) return;
    try {
      const { keys: [label] } = await inspect("labels", { keys: [toBase64(this.key)], revision: String(entry.revision - 1n) }, this.signal);
      entry.isFinal = Boolean(label?.is_final);
    } catch (error) {
      this.failure ??= error;
    }
    this.draw();
  }

  draw() {
    const entries = new Map(this.entries.map((entry) => [String(entry.revision), entry]));
    reconcile(this.list, entries.keys(), (name) => this.lineOf(entries.get(name)));
    const isCompacted = this.failure?.code === OUT_OF_RANGE;
    const [newest, previous] = this.entries;
    this.element.hidden = !entries.size && !this.ending;
    const isDeleted = Boolean(previous?.version) && newest.version === null;
    if (isDeleted) this.checkDeletion(newest, previous.version);
    this.undo.hidden = !isDeleted || newest.isFinal !== false;
    this.final.hidden = !isDeleted || !newest.isFinal;
    this.leased.hidden = !previous?.version?.lease;
    setText(this.command, this.undo.hidden ? "" : `trioetcd undo ${newest.revision}`);
    this.end.hidden = !this.ending;
    this.end.className = this.failure && !isCompacted ? "failure" : "hint";
    setText(this.end, this.ending);
    this.older.hidden = !this.hasOlder || isCompacted || this.isLoading;
    setText(this.older, this.failure ? "Try again" : "Show older");
  }

  /** Why the list ends, unless that is obvious. */
  get ending() {
    if (this.failure?.code === OUT_OF_RANGE) return "Earlier versions have been compacted.";
    return this.failure ? `Earlier versions could not be read: ${explanationOf(this.failure)}` : "";
  }

  lineOf({ revision, version }) {
    const label = h("span", { class: "revision" }, count(revision));
    if (!version) return h("li", {}, label, h("span", { class: "deleted" }, "deleted"));
    const { text, isBinary } = preview(version.bytes);
    return h("li", {}, label, h("code", { class: isBinary || !text ? "bytes" : "", dir: directionOf(text), translate: !text }, ...markedValue(text || "empty")),
      version.number > 1 && h("button", { type: "button", class: "link", "aria-label": `Show the changes in revision ${revision}`, onclick: () => this.showDiff(version) }, "Diff"),
      h("button", { type: "button", class: "link restore", "aria-label": `Edit the value of revision ${revision}`, onclick: () => this.restore(version) }, "Edit"));
  }
}
