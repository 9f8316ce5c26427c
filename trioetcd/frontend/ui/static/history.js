// The earlier versions of one key, and the differences between them.

import { call, lastDeletion } from "./api.js";
import { preview, toBase64 } from "./bytes.js";
import { renderDiff } from "./diff.js";
import { count, directionOf, h, reconcile, setText } from "./dom.js";
import { versionOf } from "./editor.js";
import { explanationOf } from "./errors.js";

const STEP_VERSIONS = 10;
const LIVE_VERSIONS_MAX = 200;
const RECENT_REVISIONS = 10_000n; // only a click searches further back for a deletion, because the member must read it all
const OUT_OF_RANGE = 11; // the gRPC status code of a compacted revision

export class History {
  constructor(key, { restore, signal }) {
    Object.assign(this, { key, restore, signal });
    this.entries = []; // { revision, version }, newest first and without gaps; a deletion's version is null
    this.absentAt = null; // a revision at which the key did not exist, until the deletion before it has been looked for
    this.searched = null; // "recent" and then "all", as the parts of a long history prove to have no deletion
    this.missingAt = null; // the revision of the last read, if it did not find the key
    this.searching = new AbortController(); // for the search for a deletion
    this.failure = null; // of the last attempt to load older versions
    this.isLoading = false;
    this.list = h("ol", { class: "history" });
    this.end = h("p");
    this.command = h("code", { translate: false });
    this.leased = h("span", {}, " It skips the keys of leases that have ended.");
    this.undo = h("p", { class: "hint undo" }, "To put back all keys that this revision deleted, run ", this.command,
      " with this cluster's endpoints.", this.leased, h("span", { class: "restore" }, " To put back only this key, select Edit beside a value, and save it."));
    this.older = h("button", { type: "button", onclick: () => this.loadOlder() });
    this.diff = h("section", { hidden: true });
    this.element = h("section", { class: "past", hidden: true }, h("h4", {}, "History"), this.list, this.undo, this.end, this.older, this.diff);
  }

  /** Continue from the version that was read at `revision`. If it is not the newest one listed, others may have been missed. */
  async resume(version, revision, signal) {
    if (version) {
      if (this.entries[0]?.version?.revision !== version.revision) this.restart(version);
    } else if (!(await this.hasStayedMissing(revision, signal))) {
      this.restart(null, revision);
    }
    this.missingAt = version ? null : revision;
  }

  /** Whether the key is known not to have existed between the last read and `revision`, so that no search is repeated. */
  async hasStayedMissing(revision, signal) {
    const { missingAt } = this;
    if (missingAt === null || this.entries[0]?.version) return false;
    if (revision < missingAt || revision - missingAt > RECENT_REVISIONS) return false;
    return (await lastDeletion(toBase64(this.key), missingAt, revision, signal)) === null;
  }

  /** List only `version` and its predecessors. Without one, list the history before `absentAt`, or else nothing. */
  restart(version, absentAt = null) {
    Object.assign(this, { entries: version ? [{ revision: version.revision, version }] : [], absentAt, failure: null, isLoading: false });
    Object.assign(this, { searched: null, missingAt: null, compared: null });
    this.searching.abort();
    this.searching = new AbortController();
    this.diff.replaceChildren();
    this.diff.hidden = true;
    this.loadOlder();
  }

  /** Add the entries of consecutive watch events. */
  add(entries) {
    const newest = this.entries[0]?.revision ?? 0n;
    this.entries.unshift(...entries.filter((entry) => entry.revision > newest).slice(-LIVE_VERSIONS_MAX).reverse());
    if (this.entries.length > LIVE_VERSIONS_MAX) {
      Object.assign(this, { entries: this.entries.slice(0, LIVE_VERSIONS_MAX), absentAt: null, searched: null, failure: null, isLoading: false });
    }
    this.draw();
  }

  get hasOlder() {
    return this.absentAt !== null || (this.entries.length > 0 && this.entries.at(-1).version?.number !== 1);
  }

  async readBefore(revision) {
    const { kvs } = await call("kv/range", { key: toBase64(this.key), revision: String(revision - 1n) }, this.signal);
    return versionOf(kvs?.[0]);
  }

  /** The revision after which the next search for a deletion starts. */
  get searchAfter() {
    return this.searched || this.absentAt <= RECENT_REVISIONS ? 0n : this.absentAt - RECENT_REVISIONS;
  }

  /** The entry before those listed, or null if it is not found. */
  async readOlder() {
    if (this.absentAt === null) {
      const version = await this.readBefore(this.entries.at(-1).revision);
      return version && { revision: version.revision, version };
    }
    const signal = AbortSignal.any([this.signal, this.searching.signal]);
    const revision = await lastDeletion(toBase64(this.key), this.searchAfter, this.absentAt, signal);
    return revision && { revision, version: null };
  }

  /** Load earlier versions until the key's creation or the compact revision. */
  async loadOlder() {
    if (this.isLoading) return;
    const { entries } = this;
    Object.assign(this, { isLoading: true, failure: null });
    for (let step = 0; step < STEP_VERSIONS && this.hasOlder && !this.failure; step++) {
      this.draw();
      const { entry, error } = await this.readOlder().then((entry) => ({ entry }), (error) => ({ error }));
      if (entries !== this.entries) return;
      if (error) {
        this.failure = error;
      } else if (entry) {
        entries.push(entry);
        Object.assign(this, { absentAt: null, searched: null });
      } else if (this.absentAt === null) {
        this.failure = { code: OUT_OF_RANGE }; // a restored or imported key can lack its earlier versions
      } else if (this.searchAfter > 0n) {
        this.searched = "recent";
        break;
      } else {
        Object.assign(this, { absentAt: null, searched: this.searched && "all" });
      }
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

  draw() {
    const entries = new Map(this.entries.map((entry) => [String(entry.revision), entry]));
    reconcile(this.list, entries.keys(), (name) => this.lineOf(entries.get(name)));
    const isCompacted = this.failure?.code === OUT_OF_RANGE;
    const [newest, previous] = this.entries;
    this.element.hidden = !entries.size && !this.ending;
    this.undo.hidden = !previous?.version || newest.version !== null;
    this.leased.hidden = !previous?.version?.lease;
    setText(this.command, this.undo.hidden ? "" : `trioetcd undo ${newest.revision}`);
    this.end.hidden = !this.ending;
    this.end.className = this.failure && !isCompacted ? "failure" : "hint";
    setText(this.end, this.ending);
    this.older.hidden = !this.hasOlder || isCompacted || this.isLoading;
    setText(this.older, this.failure ? "Try again" : this.searched ? "Search them" : "Show older");
  }

  /** Why the list ends, unless that is obvious. */
  get ending() {
    if (this.failure?.code === OUT_OF_RANGE) return "Earlier versions have been compacted.";
    if (this.failure) return `Earlier versions could not be read: ${explanationOf(this.failure)}`;
    if (!this.searched) return "";
    if (this.searched === "all") return "The earlier history has no deletion of this key.";
    return this.isLoading ? "Searching…" : `Revisions up to ${count(this.absentAt - RECENT_REVISIONS)} have not been searched for a deletion of this key.`;
  }

  lineOf({ revision, version }) {
    const label = h("span", { class: "revision" }, count(revision));
    if (!version) return h("li", {}, label, h("span", { class: "deleted" }, "deleted"));
    const { text, isBinary } = preview(version.bytes);
    return h("li", {}, label, h("code", { class: isBinary || !text ? "bytes" : "", dir: directionOf(text), translate: !text }, text || "empty"),
      version.number > 1 && h("button", { type: "button", class: "link", "aria-label": `Show the changes in revision ${revision}`, onclick: () => this.showDiff(version) }, "Diff"),
      h("button", { type: "button", class: "link restore", "aria-label": `Edit the value of revision ${revision}`, onclick: () => this.restore(version) }, "Edit"));
  }
}
