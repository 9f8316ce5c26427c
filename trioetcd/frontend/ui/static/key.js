// The pane for one key. It draws an `Editor`, and keeps it up to date while the key is open.

import { UNKNOWN } from "./access.js";
import { addressOf } from "./address.js";
import { call, inspect, isDenied, watch } from "./api.js";
import { fromBase64, nameOf, toBase64, toHex } from "./bytes.js";
import { renderDiff } from "./diff.js";
import { count, directionOf, duration, h, setText, setValue, size } from "./dom.js";
import { Editor, versionOf } from "./editor.js";
import { explanationOf } from "./errors.js";
import { History } from "./history.js";
import { showLease } from "./leases.js";
import { NameField, keyName } from "./names.js";
import { repeat } from "./poll.js";

const FORMATS = { text: "Text", json: "JSON", hex: "Hex" };

const button = (label, onclick, look) => h("button", { type: "button", class: look, onclick }, label);

/** The second click of a double click was not aimed at a button that the first one revealed. */
const singleClick = (action) => (event) => event.detail > 1 || action();

function viewHint({ format, isEscaped }, mayWrite) {
  if (isEscaped) return `Bytes that are not text appear as ‹XX›.${mayWrite ? " Select Hex to edit the value." : ""}`;
  return format === "json" && mayWrite ? "This view is indented for reading. Select Text to edit the value." : "";
}

export class KeyPane {
  /** `reasonFor` explains a failed read. `onChange` is called when `unfinished` may have changed. */
  constructor({ close, open, reasonFor, onChange }) {
    Object.assign(this, { open, reasonFor, onChange });
    this.editors = new Set(); // the open one, and the unfinished ones
    this.editor = null;
    this.access = UNKNOWN;
    this.name = h("h3", { class: "key-name", tabIndex: -1 });
    this.exact = h("pre", { class: "exact", hidden: true, translate: false });
    this.showExact = h("button", { type: "button", class: "quiet", title: "Show the exact bytes of the name", onclick: () => {
      this.exact.hidden = !this.exact.hidden;
      this.draw();
    } }, "Bytes");
    this.naming = new NameField("new-key", "Key", { onInput: (name) => this.editor.rename(name), onkeydown: (event) => {
      if (event.key !== "Enter" || event.isComposing) return;
      event.preventDefault(); // the form would be submitted before the value is typed
      this.text.focus();
    } });
    [this.version, this.lease, this.timeLeft] = [h("span"), h("a"), h("span")];
    this.facts = h("p", { class: "facts" }, this.version, this.lease, this.timeLeft);
    this.label = null; // from the member, if the key belongs to a lock or a queue
    this.recipe = h("p", { class: "facts belongs" });
    this.warning = h("p", { class: "warning" });
    this.text = h("textarea", { id: "value", spellcheck: false, translate: false, oninput: () => this.editor.type(this.text.value, this.text.selectionEnd) });
    this.formats = Object.keys(FORMATS).map((format) =>
      [format, h("input", { type: "radio", name: "format", value: format, onchange: () => {
        this.editor.select(format);
        if (this.editor.draft.format !== format) this.status.scrollIntoView({ block: "nearest" });
      } })]);
    this.save = h("button", { class: "main" }, "Save");
    this.remove = button("Delete", () => this.act((editor) => this.askToDelete(editor)), "danger");
    this.reformat = button("", () => this.editor.reformat());
    this.discard = button("Discard my edit", singleClick(() => this.editor.discard()), "discard");
    this.hint = h("p", { class: "hint limit" });
    this.status = h("p", { class: "status", role: "status" });
    this.asked = h("p");
    this.confirm = button("", singleClick(() => this.act((editor) => editor.confirm())), "danger");
    this.question = h("div", { class: "question", role: "alert" }, this.warning, this.asked, h("div", { class: "buttons" }, this.confirm, button("Cancel", singleClick(() => this.editor.ask(null)))));
    [this.theirTitle, this.difference, this.outcome] = [h("h4"), h("div"), h("p")];
    this.overwrite = button("", singleClick(() => this.act((editor) => editor.overwrite())), "danger");
    this.review = button("Show the latest value", () => this.editor.review());
    this.conflict = h("section", { class: "conflict" },
      this.theirTitle, this.difference, this.outcome, h("div", { class: "buttons" }, this.overwrite, this.review));
    this.past = h("div");
    this.element = h("section", { class: "panel key" },
      h("header", {}, this.name, this.showExact, h("button", { type: "button", class: "quiet", "aria-label": "Close this key", onclick: close }, "Close")),
      this.exact, this.facts, this.recipe,
      h("form", { onsubmit: (event) => {
        event.preventDefault();
        this.act((editor) => editor.save());
      } },
      this.naming.element,
      h("div", { class: "field-head" }, h("label", { for: "value" }, "Value"),
        h("fieldset", {}, h("legend", { class: "sr-only" }, "Show the value as"), ...this.formats.map(([format, radio]) => h("label", {}, radio, FORMATS[format])))),
      this.text, this.hint, h("div", { class: "buttons" }, this.save, this.remove, this.reformat, this.discard), this.status, this.question, this.conflict),
      this.past);
  }

  get unfinished() {
    return [...this.editors].filter((editor) => editor.isUnfinished);
  }

  /** Continue the unfinished edits of the user's previous session. */
  adopt(editors) {
    for (const editor of editors) {
      editor.onChange = () => this.changed(editor);
      this.editors.add(editor);
    }
    this.onChange();
  }

  /** Run an action of the user, and scroll to its result, which a tall value can push out of the window. */
  async act(action) {
    const { editor } = this;
    await action(editor);
    if (editor !== this.editor) return;
    for (const result of [this.conflict, this.status, this.question]) if (!result.hidden) result.scrollIntoView({ block: "nearest" });
  }

  setAccess(access) {
    this.access = access;
    this.draw();
  }

  /** Open a key, and follow it until another is opened or `signal` aborts. */
  show(name, signal) {
    if (this.editor?.name === name && !this.editor.isNew && this.signal?.aborted === false) return;
    const editor = this.enter(name, false);
    this.following = new AbortController();
    this.signal = AbortSignal.any([signal, this.following.signal]);
    const history = new History(editor.key, { signal: this.signal, restore: (version) => {
      editor.restore(version);
      (editor.question ? this.question : this.text).scrollIntoView({ block: "nearest" });
      if (!editor.question) this.text.focus();
    } });
    this.past.replaceChildren(history.element);
    this.restart = repeat((attempt) => this.follow(editor, history, attempt), (error) => {
      if (isDenied(error)) {
        history.restart(null);
        this.setLabel(null);
      }
      editor.interrupt(this.reasonFor(error), isDenied(error));
    }, this.signal);
    repeat((attempt) => this.readLease(editor, attempt), () => this.setLease(null), this.signal);
    // `follow` reports an outage.
    repeat((attempt) => this.readLabel(editor, attempt), () => editor.question || this.setLabel(null), this.signal);
  }

  /** Open the editor for a new key, with its draft if it has one. */
  create(prefix) {
    if (this.editor?.isNew && prefix === this.suggestedName) return;
    this.suggestedName = prefix;
    this.leave();
    this.naming.set(this.enter(prefix, true).name);
    this.past.replaceChildren();
    this.naming.input.focus();
  }

  enter(name, isNew) {
    const matching = [...this.editors].filter((editor) => editor.isNew === isNew && (isNew || editor.name === name));
    const kept = matching.find((editor) => editor.isUnfinished) ?? matching[0];
    if (kept !== this.editor) this.leave();
    this.editor = kept ?? new Editor(name, { call, isNew, onChange: (editor) => this.changed(editor) });
    this.editors.add(this.editor);
    Object.assign(this, { isLive: false, remaining: null });
    this.name.replaceChildren(isNew ? "New key" : keyName(name));
    this.exact.hidden = true;
    this.labeled = undefined;
    this.setLabel(null);
    this.draw();
    this.onChange();
    return this.editor;
  }

  leave() {
    const { editor } = this;
    this.following?.abort();
    Object.assign(this, { editor: null, following: null, signal: null });
    editor?.close();
  }

  changed(editor) {
    if (editor !== this.editor && !editor.isUnfinished) this.editors.delete(editor);
    if (editor === this.editor && !editor.isNew && !this.signal) this.open(editor.name); // it was just created
    else if (editor === this.editor) this.draw();
    this.onChange();
  }

  async follow(editor, history, signal) {
    try {
      if (editor.base === undefined) await this.fetchLabel(editor, signal); // a later one would move the buttons
      await editor.read(signal);
      this.isLive = true;
      this.draw();
      const { latest, latestAt } = editor;
      await history.resume(latest, latestAt, signal);
      for await (const events of watch({ key: toBase64(editor.key) }, latestAt, signal)) {
        const entries = events.map(({ type, kv }) => ({ revision: BigInt(kv.mod_revision), version: type === "DELETE" ? null : versionOf(kv) }));
        history.add(entries);
        editor.observe(entries.at(-1).version, entries.at(-1).revision);
      }
    } finally {
      this.isLive = false; // an aborted attempt ends before the next one can have read anything
      this.draw();
    }
  }

  /** Only the server knows the time left, because the lease's owner may renew it at any moment. */
  async readLease(editor, signal) {
    const id = editor.latest?.lease;
    if (!id) return;
    const { TTL = 0 } = await call("lease/timetolive", { ID: id }, signal);
    this.setLease({ id, seconds: Number(TTL) });
  }

  /** A waiter's turn comes without an event on its key, so a label with a warning is read repeatedly. */
  async readLabel(editor, signal) {
    const { latest } = editor;
    if (latest === null) this.setLabel(null);
    if (!latest || (!this.label?.warning && this.labeled === latest)) return;
    await this.fetchLabel(editor, signal);
    this.labeled = latest;
  }

  async fetchLabel(editor, signal) {
    const { keys: [label] } = await inspect("labels", { keys: [toBase64(editor.key)] }, signal);
    this.setLabel(label);
  }

  setLabel(label) {
    if (JSON.stringify(label) === JSON.stringify(this.label) && label) return;
    this.label = label;
    const prefix = label?.text && nameOf(fromBase64(label.name));
    this.recipe.hidden = !label?.text;
    this.recipe.replaceChildren(...(label?.text ? [h("span", { class: "label" }, label.text), " ", h("a", { href: addressOf("locks", { prefix }) }, keyName(prefix))] : []));
    this.draw();
  }

  /** The question must not appear before its warning. Only a key with a lease can have one. */
  async askToDelete(editor) {
    const { signal } = this;
    if (editor.base?.lease) {
      await this.fetchLabel(editor, signal).catch((error) => {
        if (!signal.aborted) this.setLabel({ warning: `Could not check whether this key holds a lock: ${explanationOf(error)}` });
      });
    }
    if (!signal?.aborted) editor.askToDelete();
  }

  setLease(remaining) {
    this.remaining = remaining;
    this.drawFacts();
  }

  draw() {
    const { editor } = this;
    if (!editor) return;
    const refusal = this.access.whyReadOnly(editor.key);
    const mayWrite = refusal === null;
    this.element.classList.toggle("outdated", !this.isLive && !editor.isNew);
    this.element.classList.toggle("read-only", !mayWrite);
    this.drawFacts();
    this.showExact.hidden = editor.isNew;
    this.showExact.ariaExpanded = String(!this.exact.hidden);
    setText(this.exact, this.exact.hidden ? "" : toHex(editor.key));
    this.naming.element.hidden = !editor.isNew;
    this.naming.input.readOnly = editor.request !== null;
    if (!editor.isNew) this.naming.set(""); // invalid input would block the form, even while it is hidden
    this.text.readOnly = !editor.canType || !(mayWrite || editor.isNew);
    setValue(this.text, editor.text);
    this.text.dir = directionOf(editor.text);
    for (const [format, radio] of this.formats) radio.checked = format === editor.draft.format;
    setText(this.hint, [refusal, viewHint(editor.draft, mayWrite)].filter(Boolean).join(" "));
    this.save.hidden = !mayWrite;
    this.save.disabled = !editor.canSave;
    this.remove.hidden = !mayWrite || !editor.base;
    this.remove.disabled = !editor.canDelete;
    const reformatting = mayWrite && editor.reformatting;
    this.reformat.hidden = !reformatting;
    setText(this.reformat, `${reformatting} JSON`);
    this.discard.hidden = !editor.isEdited;
    this.discard.disabled = editor.request !== null;
    const [severity, status] = editor.status;
    this.status.className = `status ${severity}`;
    setText(this.status, status);
    this.question.hidden = !editor.question || !mayWrite;
    if (editor.question) this.drawQuestion(editor.question);
    this.conflict.hidden = !editor.hasConflict;
    if (editor.hasConflict) this.drawConflict(editor, mayWrite);
  }

  drawFacts() {
    const latest = this.editor?.latest;
    this.facts.hidden = !latest || this.editor.isNew;
    if (!latest) return;
    const { number, revision, created, bytes, lease } = latest;
    setText(this.version, `Version ${count(number)}, changed at revision ${count(revision)}, created at ${count(created)}, ${size(bytes.length)}${lease ? ", lease " : ""}`);
    this.lease.hidden = !lease;
    if (lease) this.lease.href = `#/leases?id=${showLease(lease)}`;
    setText(this.lease, lease ? showLease(lease) : "");
    const seconds = lease && this.remaining?.id === lease ? this.remaining.seconds : null;
    setText(this.timeLeft, seconds === null ? "" : seconds < 0 ? " (ended)" : ` (${duration(seconds)} left)`);
  }

  drawQuestion({ action, version }) {
    const [question, answer] = {
      delete: () => [`Delete this key, at version ${count(version.number)}?`, "Confirm delete"],
      restore: () => [`Replace your unsaved edit with the value of revision ${count(version.revision)}?`, "Replace my edit"],
      create: () => ["The value is empty. Create the key anyway?", "Create an empty key"],
    }[action]();
    this.warning.hidden = action !== "delete" || !this.label?.warning;
    setText(this.warning, this.label?.warning ?? "");
    setText(this.asked, question);
    setText(this.confirm, answer);
  }

  drawConflict(editor, mayWrite) {
    const { base, theirs, draft } = editor;
    const isOvertaken = !editor.canOverwrite && !editor.request;
    setText(this.theirTitle, theirs ? `Their value at revision ${count(theirs.revision)} (-), and your edit (+)` : "Their value: deleted");
    if (this.compared?.theirs !== theirs || this.compared.draft !== draft) {
      this.compared = { theirs, draft };
      this.difference.replaceChildren(theirs ? draft.error ?? renderDiff(theirs.bytes, draft.bytes) : "");
    }
    let outcome = "";
    if (isOvertaken) outcome = "The key has changed again.";
    else if (theirs?.lease) outcome = `The key keeps its lease ${showLease(theirs.lease)}.`;
    else if (base?.lease) outcome = "The key no longer has a lease, so your value would be permanent.";
    setText(this.outcome, outcome);
    setText(this.overwrite, theirs ? "Overwrite their value" : "Create the key again");
    this.overwrite.hidden = !mayWrite;
    this.overwrite.disabled = !editor.canOverwrite;
    this.review.hidden = !isOvertaken;
  }
}
