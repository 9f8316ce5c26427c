// The pane for one key: value editor, history and live updates.

import { call } from "./api.js";
import { asText, compare, fromBase64, fromText, parseHex, parseKey, preview, showKey, toBase64, toHex } from "./bytes.js";
import { renderDiff } from "./diff.js";
import { count, duration, h, setText, size } from "./dom.js";
import { compactJson, indentJson, isJson } from "./json.js";
import { showLease } from "./leases.js";

const HISTORY_STEP = 10;
const HISTORY_LINES = 200;
const FLUSH_MS = 100; // limits redraws for a frequently updated key

export class KeyPane {
  constructor({ close, open }) {
    this.open = open;
    this.key = null;
    this.events = []; // watch events that are not displayed yet
    this.kv = null; // the latest known version
    this.base = null; // the version that the edit is based on
    this.format = "text";
    this.filled = null; // { format, text, bytes } last put into the editor
    this.access = { mayWrite: () => false };
    this.drafts = new Map(); // displayed key -> { format, text, base } of an unsaved edit
    this.name = h("h3", { class: "key-name", tabIndex: -1 });
    this.newKey = h("input", { id: "new-key", spellcheck: false, autocomplete: "off" });
    this.naming = h("div", { class: "field" }, h("label", { for: "new-key" }, "Key"), this.newKey);
    this.facts = h("p", { class: "facts" });
    this.text = h("textarea", { id: "value", spellcheck: false, oninput: () => this.refresh() });
    this.formats = Object.fromEntries(["json", "text", "hex"].map((format) => [format,
      h("input", { type: "radio", name: "format", value: format, onchange: () => this.reformat(format) })]));
    this.status = h("p", { class: "status", role: "status" });
    this.theirs = h("button", { type: "button", hidden: true, onclick: () => this.take(this.kv) }, "Load latest value");
    this.save = h("button", { class: "main" }, "Save");
    this.remove = h("button", { type: "button", class: "danger", onclick: () => this.askToDelete() }, "Delete");
    this.past = h("ol", { class: "history" });
    this.older = h("button", { type: "button", onclick: () => this.loadOlder() }, "Show older");
    this.diff = h("section", { hidden: true });
    this.history = h("section", {}, h("h4", {}, "History"), this.past, this.older);
    this.element = h("section", { class: "panel key" },
      h("header", {}, this.name, h("button", { type: "button", class: "quiet", "aria-label": "Close this key", onclick: close }, "Close")),
      this.facts,
      h("form", { onsubmit: (event) => {
        event.preventDefault();
        this.store();
      } },
      this.naming,
      h("div", { class: "value-head" }, h("label", { for: "value" }, "Value"),
        h("fieldset", {}, h("legend", { class: "sr-only" }, "Show the value as"),
          h("label", {}, this.formats.json, "JSON"), h("label", {}, this.formats.text, "Text"), h("label", {}, this.formats.hex, "Hex"))),
      this.text, h("div", { class: "buttons" }, this.save, this.remove, this.theirs), this.status),
      this.history, this.diff);
  }

  setAccess(access) {
    this.access = access;
    this.refresh();
  }

  /** Open a key. */
  async show(key) {
    if (this.key && compare(this.key, key) === 0) return;
    this.leave();
    this.key = key;
    this.naming.hidden = true;
    setText(this.name, showKey(key));
    this.past.replaceChildren();
    this.take(null);
    const reply = await this.read({});
    if (this.key !== key || !reply) return;
    const kv = reply.kvs?.[0] ?? null;
    this.take(kv);
    setText(this.status, kv ? "" : "This key does not exist. Saving creates it.");
    if (kv) this.remember(kv);
    this.history.hidden = !kv;
    this.oldest = kv;
    this.takeDraft();
    if (kv) await this.loadOlder();
  }

  /** Open the key again if it changed while it was not being watched, or could not be read. */
  async catchUp() {
    const key = this.key;
    const reply = key && await this.read({});
    if (!reply || this.key !== key || reply.kvs?.[0].mod_revision === this.kv?.mod_revision) return;
    this.leave();
    await this.show(key.slice()); // a copy, so that an earlier `show` that is still reading gives up
  }

  /** Restore this key's unsaved edit, if there is one. */
  takeDraft() {
    const draft = this.drafts.get(showKey(this.key));
    if (!draft) return;
    this.drafts.delete(showKey(this.key));
    this.select(draft.format);
    this.text.value = draft.text;
    const isOld = draft.base?.mod_revision !== this.kv?.mod_revision;
    if (isOld) this.conflict(this.kv, "The key has changed since you made this edit.");
    else setText(this.status, "You have unsaved changes.");
    this.refresh();
  }

  /** Open an empty editor for a new key. */
  create(prefix) {
    this.leave();
    this.naming.hidden = false;
    this.newKey.value = prefix;
    setText(this.name, "New key");
    setText(this.status, "");
    this.past.replaceChildren();
    this.history.hidden = true;
    this.take(null);
    this.newKey.focus();
  }

  /** Close the key and keep any unsaved edit as a draft. */
  leave() {
    if (this.hasDraft) this.drafts.set(showKey(this.key), { format: this.format, text: this.text.value, base: this.base });
    this.key = null;
    this.diff.hidden = true;
  }

  get hasDraft() {
    return this.key !== null && this.text.value !== this.stored;
  }

  async read(request) {
    try {
      return await call("kv/range", { key: toBase64(this.key), ...request });
    } catch (error) {
      setText(this.status, error.message);
      return null;
    }
  }

  // -- the value

  /** Load a version into the editor, or clear it if `kv` is null. */
  take(kv) {
    this.kv = kv;
    this.base = kv;
    this.fill(fromBase64(kv?.value));
    this.stored = this.text.value;
    this.theirs.hidden = true;
    this.describe();
    this.refresh();
  }

  /** Show a value. JSON that has several lines was already formatted by its author, so it is shown as text. */
  fill(bytes) {
    const text = asText(bytes);
    this.formats.text.disabled = this.formats.json.disabled = text === null;
    this.display(bytes, text === null ? "hex" : /^[[{][^\n]*$/.test(text) && isJson(text) ? "json" : "text");
  }

  /** Put bytes into the editor. Throws if the format cannot represent them. */
  display(bytes, format) {
    const text = format === "hex" ? toHex(bytes) : asText(bytes);
    if (text === null) throw new Error("This value contains bytes that cannot be edited as text.");
    if (format === "json" && !isJson(text)) throw new Error("This value is not valid JSON.");
    this.text.value = format === "json" ? indentJson(text) : text;
    this.filled = { format, text: this.text.value, bytes };
    this.select(format);
  }

  select(format) {
    this.format = format;
    this.formats[format].checked = true;
  }

  /** The value to save. Formatting never changes a value that was not edited. Throws on invalid input. */
  get bytes() {
    const text = this.text.value;
    if (this.format === this.filled.format && text === this.filled.text) return this.filled.bytes;
    if (this.format === "hex") return parseHex(text);
    if (this.format === "text") return fromText(text);
    if (!isJson(text)) throw new Error("This value is not valid JSON. Select Text to save it anyway.");
    return fromText(compactJson(text));
  }

  reformat(format) {
    const text = this.text.value;
    try {
      this.display(this.format === "json" && !isJson(text) ? fromText(text) : this.bytes, format);
      if (text === this.stored) this.stored = this.text.value;
      setText(this.status, "");
    } catch (error) {
      this.select(this.format);
      setText(this.status, error.message);
    }
  }

  describe() {
    const kv = this.kv;
    this.facts.hidden = !kv;
    if (!kv) return;
    setText(this.facts, `Version ${count(kv.version)}, changed at revision ${count(kv.mod_revision)}, created at ${count(kv.create_revision)}, ${size(fromBase64(kv.value).length)}`);
    if (kv.lease && kv.lease !== "0") this.describeLease(kv);
  }

  async describeLease(kv) {
    const id = showLease(kv.lease);
    this.facts.append(", lease ", h("a", { href: `#/leases?id=${id}` }, id));
    const { TTL } = await call("lease/timetolive", { ID: kv.lease }).catch(() => ({}));
    if (TTL && kv === this.kv) this.facts.append(` (${duration(Number(TTL))} left)`);
  }

  refresh() {
    const mayWrite = this.key === null || this.access.mayWrite(this.key);
    this.text.readOnly = !mayWrite;
    this.save.hidden = !mayWrite;
    this.remove.hidden = !mayWrite || !this.kv;
    this.save.disabled = Boolean(this.kv) && this.text.value === this.stored;
    if (this.remove.textContent !== "Delete") setText(this.remove, "Delete");
  }

  // -- changes

  /** Save with compare-and-swap, so that a concurrent change is not overwritten. */
  async store() {
    let key;
    let value;
    try {
      [key, value] = [this.key ?? parseKey(this.newKey.value), toBase64(this.bytes)];
    } catch (error) {
      setText(this.status, error.message);
      return;
    }
    const encoded = toBase64(key);
    const reply = await this.attempt("kv/txn", {
      compare: [{ key: encoded, target: "MOD", result: "EQUAL", mod_revision: this.base?.mod_revision ?? "0" }],
      success: [{ request_put: { key: encoded, value, lease: this.base?.lease ?? "0" } }],
      failure: [{ request_range: { key: encoded } }],
    });
    if (!reply) return;
    if (!reply.succeeded) {
      const theirs = reply.responses[0].response_range.kvs?.[0] ?? null;
      this.conflict(theirs, this.key === null ? "This key already exists." : "Not saved: another client changed the key.");
      return;
    }
    if (this.key === null) {
      this.open(showKey(key));
      return;
    }
    const now = await this.read({});
    if (now?.kvs) this.accept(now.kvs[0]);
    setText(this.status, "Saved.");
  }

  async attempt(method, request) {
    try {
      return await call(method, request);
    } catch (error) {
      setText(this.status, error.message);
      return null;
    }
  }

  conflict(theirs, text) {
    this.kv = theirs;
    this.base = theirs;
    this.theirs.hidden = theirs === null;
    this.describe();
    setText(this.status, `${text} Saving now overwrites it.`);
  }

  async askToDelete() {
    if (this.remove.textContent === "Delete") {
      setText(this.remove, "Confirm delete");
      return;
    }
    if (await this.attempt("kv/deleterange", { key: toBase64(this.key) })) setText(this.status, "Deleted.");
    this.refresh();
  }

  /** Handle a watch event. */
  changed(key, event) {
    if (this.key === null || compare(this.key, key) !== 0) return;
    this.events.push(event);
    this.flushing ??= setTimeout(() => this.flush(key), FLUSH_MS);
  }

  flush(key) {
    const events = this.events.splice(0);
    this.flushing = null;
    if (this.key === null || compare(this.key, key) !== 0) return;
    for (const { type, kv } of events.slice(-HISTORY_LINES)) this.remember(kv, type === "DELETE");
    while (this.past.children.length > HISTORY_LINES) this.past.lastChild.remove();
    this.oldest = this.past.lastChild.kv ?? this.oldest;
    this.offerOlder();
    const { type, kv } = events.at(-1);
    if (type === "DELETE") this.accept(null, kv);
    else if (kv.mod_revision !== this.kv?.mod_revision) this.accept(kv);
  }

  /** Display a newer version, or report a conflict if there is an unsaved edit. */
  accept(kv, event = kv) {
    this.remember(event, kv === null);
    const isEdited = this.text.value !== this.stored && !(kv && this.isSaved(kv));
    if (isEdited) {
      this.conflict(kv, kv ? "Another client changed the key." : "The key was deleted.");
      return;
    }
    const [kept, from, to] = [document.activeElement === this.text, this.text.selectionStart, this.text.selectionEnd];
    this.take(kv);
    if (kept) this.text.setSelectionRange(from, to);
    setText(this.status, kv ? `Changed at revision ${count(kv.mod_revision)}.` : "The key was deleted. Saving recreates it.");
  }

  isSaved(kv) {
    try {
      return toBase64(this.bytes) === (kv.value ?? "");
    } catch {
      return false;
    }
  }

  // -- history

  /** Add a version to the history list, newest first. */
  remember(kv, isDeletion = false) {
    const revision = Number(kv.mod_revision);
    const lines = Array.from(this.past.children);
    if (lines.some((line) => line.revision === revision)) return;
    const bytes = fromBase64(kv.value);
    const { text, isBinary } = preview(bytes);
    const line = h("li", { revision, kv },
      h("span", { class: "revision" }, count(revision)),
      isDeletion ? h("span", { class: "deleted" }, "deleted") : h("code", { class: isBinary ? "bytes" : "" }, text || "empty"),
      Number(kv.version) > 1 && h("button", { type: "button", class: "link", "aria-label": `Show the changes in revision ${revision}`, onclick: () => this.showDiff(kv) }, "Diff"),
      !isDeletion && h("button", { type: "button", class: "link", "aria-label": `Edit the value of revision ${revision}`, onclick: () => {
        this.fill(bytes);
        this.refresh();
        this.text.focus();
      } }, "Edit"));
    const next = lines.find((one) => one.revision < revision);
    this.past.insertBefore(line, next ?? null);
    this.history.hidden = false;
    this.oldest ??= kv;
    this.offerOlder();
  }

  /** Compare a version with the previous one. */
  async showDiff(kv) {
    const key = this.key;
    const previous = (await this.read({ revision: String(BigInt(kv.mod_revision) - 1n) }))?.kvs?.[0];
    if (this.key !== key) return;
    this.diff.hidden = !previous;
    if (!previous) return;
    this.diff.replaceChildren(h("h4", {}, `Changes from revision ${count(previous.mod_revision)} to ${count(kv.mod_revision)}`),
      h("div", { class: "diff", tabIndex: 0 }, ...renderDiff(fromBase64(previous.value), fromBase64(kv.value))));
    this.diff.scrollIntoView({ block: "nearest" });
  }

  /** Load earlier versions until the key's creation or the compact revision. */
  async loadOlder() {
    const key = this.key;
    for (let step = 0; step < HISTORY_STEP && this.hasOlder; step++) {
      const revision = String(Number(this.oldest.mod_revision) - 1);
      const reply = await call("kv/range", { key: toBase64(key), revision }).catch(() => null);
      if (this.key !== key) return;
      if (!reply?.kvs) {
        this.older.hidden = true;
        this.past.append(h("li", { class: "end", revision: 0 }, "Earlier versions have been compacted."));
        return;
      }
      this.oldest = reply.kvs[0];
      this.remember(this.oldest);
    }
    this.offerOlder();
  }

  /** Whether a version precedes the oldest one listed. A deletion has version 0 and always follows one. */
  get hasOlder() {
    return Number(this.oldest?.version ?? 0) !== 1;
  }

  offerOlder() {
    this.older.hidden = !this.hasOlder || Boolean(this.past.lastChild?.classList.contains("end"));
  }
}
