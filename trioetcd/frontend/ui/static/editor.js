// The state of one key in the editor. It has no DOM: `key.js` draws it, and passes the user's actions to it.
//
// A version is an object from `versionOf`, null if the key does not exist, or undefined if that is not known.
// Every write is conditional on a version that was displayed: `base` for Save and Delete, and `theirs` for Overwrite.

import { asReadable, asText, compare, escaped, fromBase64, fromName, fromText, keepLineEnds, nameOf, parseHex, toBase64, toHex } from "./bytes.js";
import { explanationOf } from "./errors.js";
import { compactJson, indentJson, isJson } from "./json.js";

const EMPTY = new Uint8Array();

/** Convert a key-value pair of the API. */
export function versionOf(kv) {
  if (!kv) return null;
  const lease = kv.lease && kv.lease !== "0" ? kv.lease : null;
  return { revision: BigInt(kv.mod_revision), created: BigInt(kv.create_revision), number: Number(kv.version), lease, bytes: fromBase64(kv.value) };
}

const isEqual = (one, other) => Boolean(one && other) && compare(one, other) === 0;

// A restored cluster can reuse a revision for another value.
const isSame = (one, other) => one === other || (one?.revision === other?.revision && isEqual(one?.bytes, other?.bytes));

const escapedDraft = (text, bytes) => ({ format: "text", text: escaped(text), bytes, isEscaped: true });

/** Display bytes in the wanted format, or else in one that can represent them. Escaped text is only for reading. */
function draftOf(bytes, wanted) {
  const text = asText(bytes);
  const readable = text === null && wanted !== "hex" ? asReadable(bytes) : null;
  if (readable !== null) return escapedDraft(readable, bytes);
  if (text === null || wanted === "hex") return { format: "hex", text: toHex(bytes), bytes };
  if (wanted === "json" && isJson(text)) return { format: "json", text: indentJson(text), bytes };
  return { format: "text", text, bytes };
}

export class Editor {
  /** `name` is the key as `nameOf` decodes it. A new key can be renamed until it is created. */
  constructor(name, { call, onChange, isNew = false }) {
    Object.assign(this, { name, call, onChange, isNew });
    this.base = isNew ? null : undefined; // the version that the edit began from; only `settle` moves it past a draft
    this.draft = draftOf(EMPTY); // { format, text, bytes }, with an `error` instead of bytes for invalid hexadecimal
    this.latest = this.base;
    this.latestAt = 0n; // the store's revision when `latest` was current, which orders responses and events
    this.request = null; // "Saving…" or "Deleting…" while a write is in flight
    this.unconfirmed = []; // the values of the saves since `base` whose responses were lost
    this.theirs = undefined; // the conflicting version on display; only the user replaces it with a newer one
    this.question = null; // { action: "delete" | "restore" | "create", version } until the user confirms it
    this.note = null; // [severity, text] about the last action or change
    this.problem = null; // why `latest` may be out of date
    this.wanted = "text"; // the format that the user selected
  }

  get key() {
    return fromName(this.name);
  }

  /** The draft as a text area holds it. */
  get text() {
    return this.draft.text.replaceAll("\r\n", "\n");
  }

  get isEdited() {
    return this.hasConflict || !isEqual(this.draft.bytes, this.base?.bytes ?? EMPTY);
  }

  get hasConflict() {
    return this.theirs !== undefined;
  }

  /** Whether dropping this state would lose an edit, or hide a failure. */
  get isUnfinished() {
    return this.isEdited || this.request !== null || this.note?.[0] === "bad";
  }

  get canType() {
    return this.base !== undefined && this.draft.format !== "json" && !this.draft.isEscaped && !(this.isNew && this.request);
  }

  get canSave() {
    return !this.request && !this.hasConflict && (this.isEdited || this.base === null);
  }

  get canOverwrite() {
    return !this.request && this.hasConflict && isSame(this.theirs, this.latest);
  }

  get canDelete() {
    return !this.request && !this.hasConflict && Boolean(this.base);
  }

  /** The severity and text of the status line. */
  get status() {
    if (this.request) return ["", this.request];
    if (this.note?.[0] === "bad") return this.note;
    if (this.problem) return ["bad", this.problem];
    if (this.hasConflict) return ["bad", `Not saved: ${this.describeConflict()}`];
    if (this.base === undefined) return ["", "Loading…"];
    const [severity, text] = this.isEdited ? ["warn", "Unsaved changes."] : this.note ?? ["", ""];
    if (this.base || this.isNew) return [severity, text];
    return [severity, `${text} This key does not exist.${this.isEdited ? " Saving creates it, without a lease." : ""}`.trim()];
  }

  describeConflict() {
    if (!this.base) return this.latest ? "this key already exists." : "the key was created and deleted again.";
    if (this.latest) return "the key has changed since you began this edit.";
    return this.base.lease ? "the key was deleted, or its lease ended, during your edit." : "the key was deleted during your edit.";
  }

  // -- the user's actions

  /** Accept the text area's contents. `caret` is the position after the edit. */
  type(typed, caret) {
    if (!this.canType) return;
    if (this.draft.format === "text") {
      const text = keepLineEnds(this.draft.text, typed, caret, this.lineEnd);
      this.edit({ format: "text", text, bytes: fromText(text) });
      return;
    }
    const draft = { format: "hex", text: typed };
    try {
      draft.bytes = parseHex(typed);
    } catch (error) {
      draft.error = error.message;
    }
    this.edit(draft);
  }

  /** The line end for a new line: the draft's first, or else the stored value's. */
  get lineEnd() {
    const text = this.draft.text.includes("\n") ? this.draft.text : asText(this.base?.bytes ?? EMPTY);
    return text?.match(/\r?\n/)?.[0] ?? "\n";
  }

  /** Display the same bytes in another format. */
  select(format) {
    const { bytes } = this.draft;
    const draft = bytes && (format === "text" && asText(bytes) === null ? escapedDraft(nameOf(bytes), bytes) : draftOf(bytes, format));
    if (draft?.format === format) {
      this.wanted = format;
      this.edit(draft);
    } else {
      this.fail(this.draft.error ?? "This value is not valid JSON.");
    }
  }

  /** What `reformat` would do to the draft: "Indent", "Compact", or null if it is not a JSON object or array. */
  get reformatting() {
    const { format, text } = this.draft;
    if (format !== "text" || this.draft.isEscaped || !/^\s*[[{]/.test(text) || !isJson(text)) return null;
    return text.trim().includes("\n") ? "Compact" : "Indent";
  }

  reformat() {
    const change = { Indent: indentJson, Compact: compactJson }[this.reformatting];
    if (change && this.canType) this.edit(draftOf(fromText(change(this.draft.text).replaceAll("\n", this.lineEnd))));
  }

  /** Change the name of a new key. Nothing that was known about the previous name applies to it. */
  rename(name) {
    if (!this.isNew || this.request) return;
    Object.assign(this, { name, latest: null, latestAt: 0n, theirs: undefined, unconfirmed: [] });
    this.edit(this.draft);
  }

  discard() {
    if (this.request) return;
    Object.assign(this, { theirs: undefined, unconfirmed: [] });
    if (this.isNew) this.latest = null;
    this.base = this.latest;
    this.edit(draftOf(this.base?.bytes ?? EMPTY, this.wanted));
  }

  /** Start an edit from an earlier version's value. It replaces another edit only after a confirmation. */
  restore(version) {
    if (this.base === undefined) return;
    if (this.isEdited) this.ask({ action: "restore", version });
    else this.load(version);
  }

  askToDelete() {
    if (this.canDelete) this.ask({ action: "delete", version: this.base });
  }

  /** Set the question, or withdraw it with null. */
  ask(question) {
    this.question = question;
    this.onChange(this);
  }

  async confirm() {
    const { action, version } = this.question ?? {};
    if (action === "restore") this.load(version);
    else if (action === "delete") await this.write(version, null);
    else if (action === "create" && this.canSave) await this.write(null, this.draft);
  }

  /** Display the latest version in the conflict, which allows overwriting it. */
  review() {
    if (!this.hasConflict) return;
    this.theirs = isSame(this.base, this.latest) ? undefined : this.latest;
    this.edit(this.draft);
  }

  /** An untouched form has an empty value, so creating a key with one needs a confirmation. */
  async save() {
    if (!this.canSave) return;
    if (this.base === null && !this.isEdited) this.ask({ action: "create", version: null });
    else await this.write(this.base, this.draft);
  }

  async overwrite() {
    if (this.canOverwrite) await this.write(this.theirs, this.draft);
  }

  /** Forget what the user has already seen. The result of a write in flight is kept for their return. */
  close() {
    this.question = null;
    if (!this.isEdited) this.note = null;
    this.onChange(this);
  }

  load(version) {
    if (this.wanted === "json") this.wanted = "text"; // the indented view cannot be edited
    this.edit(draftOf(version.bytes, asText(version.bytes) === null ? "hex" : this.wanted));
  }

  edit(draft) {
    Object.assign(this, { draft, note: null, question: null });
    this.onChange(this);
  }

  fail(text) {
    this.note = ["bad", text];
    this.onChange(this);
  }

  // -- the store

  async read(signal) {
    const before = this.latestAt;
    const { kvs, header } = await this.call("kv/range", { key: toBase64(this.key) }, signal);
    if (this.latestAt === before) this.latestAt = 0n; // nothing overtook this read, so a lower revision means a restore
    this.problem = null;
    this.observe(versionOf(kvs?.[0]), BigInt(header.revision));
  }

  /** Record that `version` was current at a revision of the store. */
  observe(version, revision) {
    if (revision >= this.latestAt) Object.assign(this, { latest: version, latestAt: revision });
    this.settle();
    this.onChange(this);
  }

  /** Record why the key cannot be read. A value that the user may no longer read is dropped, unless it is being edited. */
  interrupt(problem, isDenied) {
    this.problem = problem;
    if (isDenied && !this.isEdited && !this.request) {
      Object.assign(this, { base: undefined, latest: undefined, draft: draftOf(EMPTY), note: null, question: null });
    }
    this.onChange(this);
  }

  /** Move to the latest version if that loses no edit, and otherwise report a conflict. */
  settle() {
    if (this.request) return; // the latest version may be this write, which only its response can tell
    const { base, latest } = this;
    if (isSame(base, latest)) return;
    const isStored = isEqual(this.draft.bytes, latest?.bytes);
    const isOwn = this.unconfirmed.some((bytes) => isEqual(bytes, latest?.bytes));
    if (isOwn) this.isNew = false;
    if (isOwn && this.isEdited && !isStored) {
      Object.assign(this, { base: latest, theirs: undefined, unconfirmed: [], note: null });
    } else if (this.isNew || (this.isEdited && !isStored)) {
      if (!this.hasConflict) this.theirs = latest;
    } else {
      if (base !== undefined) this.note = ["", this.describeChange(isOwn && isStored)];
      if (!isStored || this.draft.format !== this.wanted) this.draft = draftOf(latest?.bytes ?? EMPTY, this.wanted);
      Object.assign(this, { base: latest, theirs: undefined, unconfirmed: [] });
    }
    if (this.question?.action === "create") this.question = null;
    if (this.question?.action === "delete") Object.assign(this, { question: null, note: ["bad", "Not deleted: the key has changed."] });
  }

  describeChange(isOwn) {
    if (!this.latest) return this.base.lease ? "The key was deleted, or its lease ended." : "The key was deleted.";
    return `${isOwn || this.isEdited ? "The key has had this value since" : "Changed at"} revision ${this.latest.revision.toLocaleString("en")}.`;
  }

  /** Store a draft, or delete the key if it is null, provided that the key is still at the `expected` version. */
  async write(expected, sent) {
    if (sent?.error) return this.fail(`Not saved: ${sent.error}`);
    const [key, { draft }, done] = [toBase64(this.key), this, sent ? "saved" : "deleted"];
    const change = sent ? { request_put: { key, value: toBase64(sent.bytes), ignore_lease: expected !== null } } : { request_delete_range: { key } };
    this.request = sent ? "Saving…" : "Deleting…";
    this.edit(draft);
    let reply;
    try {
      reply = await this.call("kv/txn", {
        compare: [{ key, target: "MOD", result: "EQUAL", mod_revision: String(expected?.revision ?? 0) }],
        success: [change, { request_range: { key, keys_only: true } }],
        failure: [{ request_range: { key } }],
      });
    } catch (error) {
      this.request = null;
      this.note = ["bad", error.isRefusal ? `Not ${done}: ${explanationOf(error)}` : `The key may or may not have been ${done}: ${explanationOf(error)}`];
      if (sent && !error.isRefusal) this.unconfirmed.push(sent.bytes);
      this.observe(this.latest, this.latestAt);
      return;
    }
    this.request = null;
    const found = versionOf(reply.responses.at(-1).response_range.kvs?.[0]);
    if (reply.succeeded) {
      Object.assign(this, { base: found && { ...found, bytes: sent.bytes }, theirs: undefined, isNew: false, unconfirmed: [] });
      if (!sent && this.draft === draft) this.draft = draftOf(EMPTY);
      this.note = ["good", sent ? "Saved." : "Deleted."];
    }
    const wasSaved = sent && this.unconfirmed.some((bytes) => isEqual(bytes, found?.bytes));
    this.observe(reply.succeeded ? this.base : found, BigInt(reply.header.revision));
    const isExplained = sent && (this.hasConflict || isEqual(sent.bytes, this.latest?.bytes));
    if (!reply.succeeded && !isExplained) this.fail(`Not ${done}: ${wasSaved ? "your earlier save did succeed. Save again to replace it." : "the key has changed."}`);
  }
}
