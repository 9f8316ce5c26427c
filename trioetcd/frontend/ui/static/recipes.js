// The locks and queues that the user may read. The member recognizes their keys, so no layout is known here.
//
// Each round continues a search for their names by one bounded step, and then reads the state of those that are known.

import { addressOf } from "./address.js";
import { inspect } from "./api.js";
import { compare, fromBase64, fromName, nameOf, prefixEnd, preview, toBase64 } from "./bytes.js";
import { count, directionOf, duration, h, plural, reconcile, setFailure, setText } from "./dom.js";
import { explanationOf } from "./errors.js";
import { showLease } from "./leases.js";
import { NameField, keyName, markedValue } from "./names.js";
import { repeat } from "./poll.js";

const NAMES_MAX = 100; // of each kind, as in `queries.py`
const FIRST_SEARCH_STEPS = 10; // in each round, until the search has reached its end once
const KINDS = ["locks", "queues"];

export class RecipesView {
  constructor() {
    this.title = "Locks and queues";
    this.field = new NameField("recipe-prefix", "Key prefix", { type: "search", placeholder: "all keys" });
    this.progress = h("p", { class: "found", role: "status" });
    this.locks = new Section("Locks", "No lock is held.", lockCard);
    this.queues = new Section("Queues", "No queue has items.", queueCard);
    this.lists = h("div", { class: "browser" }, this.locks.element, this.queues.element);
    this.element = h("div", { class: "recipes" },
      h("form", { class: "bar", role: "search", onsubmit: (event) => {
        event.preventDefault();
        location.hash = addressOf("locks", this.field.name ? { prefix: this.field.name } : {});
      } }, this.field.element, h("button", {}, "Find"), this.progress),
      this.lists);
  }

  show(query, signal) {
    this.search = null;
    this.navigate(query);
    this.restart = repeat((attempt) => this.refresh(attempt), (error) => {
      this.lists.classList.add("outdated");
      setFailure(this.progress, `Could not read the locks and queues: ${explanationOf(error)}`);
    }, signal);
  }

  navigate(query) {
    const prefix = query.get("prefix") ?? "";
    if (this.search?.prefix === prefix) return;
    this.field.set(prefix);
    this.search = new Search(prefix);
    for (const kind of KINDS) this[kind].draw([], { isComplete: false });
    setText(this.progress, "Searching…");
    this.restart?.();
  }

  async refresh(signal) {
    const { search } = this;
    let steps = 0;
    do await search.step(signal);
    while (!search.roundsPerPass && ++steps < FIRST_SEARCH_STEPS);
    const states = await inspect("states", Object.fromEntries(KINDS.map((kind) => [kind, search.names(kind).slice(0, NAMES_MAX)])), signal);
    const isComplete = search.roundsPerPass > 0;
    for (const kind of KINDS) this[kind].draw(states[kind], { isComplete, hasMore: search.names(kind).length > NAMES_MAX });
    this.lists.classList.remove("outdated");
    const slow = `A search of all these keys takes at least ${duration(search.roundsPerPass)}, so new names appear late. A longer prefix is faster.`;
    setText(this.progress, !isComplete ? `Searching: ${plural(search.searched, "key")} so far…` : search.roundsPerPass > 3 ? slow : "");
  }
}

/** Passes over the keys of a prefix again and again. A name is forgotten once a whole pass has not found it. */
class Search {
  constructor(prefix) {
    this.prefix = prefix;
    this.roundsPerPass = 0; // of the last complete pass
    this.earlier = { locks: [], queues: [] }; // sorted names in Base64, and at most one more than are shown
    this.begin();
  }

  begin() {
    Object.assign(this, { next: toBase64(fromName(this.prefix)), steps: 0, searched: 0, found: { locks: [], queues: [] } });
  }

  async step(signal) {
    const reply = await inspect("search", { key: this.next, range_end: toBase64(prefixEnd(fromName(this.prefix))) }, signal);
    for (const kind of KINDS) this.found[kind] = merged(this.found[kind], reply[kind]);
    Object.assign(this, { next: reply.next, steps: this.steps + 1, searched: this.searched + reply.searched });
    if (this.next !== null) return;
    Object.assign(this, { earlier: this.found, roundsPerPass: this.steps });
    this.begin();
  }

  names(kind) {
    return merged(this.earlier[kind], this.found[kind]);
  }
}

const merged = (some, others) => [...new Set([...some, ...others])].map(fromBase64).sort(compare).slice(0, NAMES_MAX + 1).map(toBase64);

class Section {
  constructor(title, none, contentOf) {
    Object.assign(this, { none, contentOf });
    this.note = h("p", { class: "found" });
    this.list = h("ul");
    this.element = h("section", { class: `panel ${title.toLowerCase()}` }, h("h3", {}, title), this.note, this.list);
  }

  /** A card is rebuilt only if its state has changed, so that a selection in it stays. */
  draw(states, { isComplete, hasMore }) {
    setText(this.note, hasMore ? `Only the first ${NAMES_MAX} are shown. Enter a longer prefix.` : isComplete && !states.length ? this.none : "");
    reconcile(this.list, states.map(({ kind, name }) => `${kind} ${name}`), () => h("li", { class: "recipe" }));
    states.forEach((state, at) => {
      const [card, look] = [this.list.children[at], JSON.stringify(state)];
      if (card.look === look) return;
      card.look = look;
      card.replaceChildren(
        h("header", {}, h("a", { href: addressOf("keys", { prefix: decode(state.prefix) }) }, keyName(decode(state.name))), h("span", { class: "role" }, state.kind)),
        ...(state.problem ? [problemOf(state)] : this.contentOf(state)));
    });
  }
}

const decode = (base64) => nameOf(fromBase64(base64));

const problemOf = ({ problem }) =>
  h("p", { class: "hint" }, ...problem.split("`").map((part, at) => (at % 2 ? h("code", { translate: false }, part) : part)));

function ownerOf(base64, absent) {
  const { text } = preview(fromBase64(base64));
  return text ? h("span", { class: "owner", dir: directionOf(text), translate: false }, ...markedValue(text)) : h("span", { class: "owner hint" }, absent);
}

const more = (number) => number > 0 && h("li", { class: "hint" }, `and ${count(number)} more`);

function lockCard({ prefix, holders, holder_count, waiters, waiter_count }) {
  const line = (look, { turn, owner, mode, key, lease }) => h("li", {},
    h("a", { class: `turn ${look}`, href: addressOf("keys", { prefix: decode(prefix), key: decode(key) }) }, turn),
    ownerOf(owner, "no owner"), mode && h("span", { class: "hint" }, mode),
    h("a", { class: "lease", href: `#/leases?id=${showLease(lease)}` }, `lease ${showLease(lease)}`));
  return [h("ol", {},
    ...holders.map((holder) => line("good", holder)), more(holder_count - holders.length),
    ...waiters.map((waiter) => line("", waiter)), more(waiter_count - waiters.length))];
}

function queueCard({ waiting, claimed, delayed, due_in_seconds: due, workers, worker_count }) {
  const fact = (name, text) => h("div", {}, h("dt", {}, name), h("dd", {}, text));
  return [
    h("dl", {}, fact("Waiting", count(waiting)), fact("Claimed", count(claimed)), fact("Delayed", count(delayed)),
      due !== null && fact("Next delay ends", `in ${duration(due)}`)),
    h("ol", {}, ...workers.map(({ worker, items }) => h("li", {}, h("span", { class: "turn good" }, "worker"), ownerOf(worker, "unnamed"),
      h("span", { class: "version" }, plural(items, "item")))), more(worker_count - workers.length)),
  ];
}
