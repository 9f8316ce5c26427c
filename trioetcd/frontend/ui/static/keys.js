// The key browser: a live list of the keys and folders under a prefix.

import { UNKNOWN, accessOf, accessVersion } from "./access.js";
import { addressOf } from "./address.js";
import { call, inspect, isDenied, ownMember, watch } from "./api.js";
import { compare, fromBase64, fromName, nameOf, prefixEnd, preview, toBase64 } from "./bytes.js";
import { lostQuorum } from "./cluster.js";
import { count, directionOf, h, plural, reconcile, setText } from "./dom.js";
import { explanationOf } from "./errors.js";
import { folderOf, listFolder, matcher, rangeOf, scopeOf, searchDeleted, searchFolder } from "./folders.js";
import { KeyPane } from "./key.js";
import { NameField, keyName } from "./names.js";
import { repeat } from "./poll.js";

const PAGE_ROWS = 200;
const LABELED_ROWS = 100; // as in `queries.py`
const DELETED_ROWS = 20;
const FEED_LINES = 40;

export class KeysView {
  constructor() {
    this.title = "Keys";
    this.place = { prefix: "", search: "", from: "", to: "" }; // `from` and `to` limit the list to a permitted range
    this.opened = null; // the name of the open key
    this.rows = new Map(); // as `listFolder` returns them, with a `preview` once the value is known
    this.onScreen = new IntersectionObserver((entries) => {
      for (const entry of entries) entry.target.isOnScreen = entry.isIntersecting;
      this.loadPreviews();
      if (!this.isLabeling) this.restartLabels?.();
    });
    this.limit = PAGE_ROWS;
    this.path = h("p", { class: "path", role: "navigation", "aria-label": "Parent folders" });
    this.feed = [];
    this.cluster = null;
    this.access = UNKNOWN;
    this.isAwaitingAccess = false; // whether a denied list is yet to be explained
    this.field = new NameField("prefix", "Key prefix", { type: "search", placeholder: "all keys" });
    this.searchField = new NameField("search", "Name contains", { type: "search", placeholder: "any text" });
    this.found = h("p", { class: "found", role: "status" });
    this.list = h("ol", { class: "keys", onkeydown: moveFocus });
    this.more = h("button", { type: "button", onclick: () => this.loadMore(), hidden: true }, "Show more");
    this.create = h("button", { type: "button", onclick: () => this.go({ new: "" }), hidden: true }, "New key");
    this.gone = []; // the names of the deleted keys that match, and possibly one more than is listed
    this.deleted = h("section", { class: "gone", hidden: true }, h("h4"), h("ol", { onkeydown: moveFocus }));
    this.reason = h("p", { class: "failure", role: "alert" });
    this.permitted = h("ul");
    this.problem = h("div", { class: "problem", hidden: true }, this.reason, this.permitted);
    this.unfinished = h("ul", { class: "unfinished", "aria-label": "Unfinished edits" });
    this.changes = h("ol", { class: "feed" });
    this.latest = h("section", { class: "panel latest" }, h("h3", {}, "Latest changes"),
      h("p", { class: "hint" }, "Select a key to see its value and history. Changes appear here as they happen."), this.changes);
    this.pane = new KeyPane({
      close: () => this.go({}),
      open: (key) => this.signal.aborted || this.go({ key }),
      reasonFor: (error) => this.reasonFor(error, "this key"),
      onChange: () => this.drawUnfinished(),
    });
    this.side = h("div", { class: "side" }, this.latest);
    this.element = h("div", { class: "browser" },
      h("section", { class: "panel list" },
        h("form", { class: "bar", role: "search", onsubmit: (event) => {
          event.preventDefault();
          this.go({ prefix: this.field.name, search: this.searchField.name });
        } },
        this.field.element, this.searchField.element,
        h("button", {}, "Find"),
        this.create),
        this.path, this.found, this.problem, this.list, this.more, this.deleted, this.unfinished),
      this.side);
  }

  go(place) {
    location.hash = this.hashOf(place);
  }

  /** The address of the current list with some changes, and with a `key` or a `new` one open. */
  hashOf(changes) {
    return addressOf("keys", Object.fromEntries(Object.entries({ ...this.place, ...changes }).filter(([name, value]) => value || name === "new")));
  }

  async update(cluster) {
    this.cluster = cluster;
    const version = accessVersion(cluster);
    if (version === this.askedFor) return;
    this.askedFor = version;
    const access = await accessOf(cluster).catch((error) => ({ error }));
    if (version !== this.askedFor) return;
    if (access.error) {
      this.askedFor = null; // as without a quorum, so the next overview asks again
      const reason = access.error.needsLogin ? "" : `Read-only until your permissions can be read: ${explanationOf(access.error)}`;
      this.pane.setAccess({ whyReadOnly: () => reason });
      return;
    }
    if (this.access !== UNKNOWN || this.isAwaitingAccess) this.restart?.();
    if (this.access !== UNKNOWN) this.pane.restart?.();
    this.access = access;
    this.pane.setAccess(access);
    this.offerCreation();
  }

  offerCreation() {
    this.create.hidden = !this.scope || !this.access.canWriteIn(this.scope);
  }

  /** Watch the keys while the view is open. */
  show(query, signal) {
    this.signal = signal;
    this.navigate(query);
    this.restart = repeat((attempt) => this.follow(attempt), (error) => this.explain(error), signal);
    // `follow` reports an outage, so a failure only removes the labels.
    this.restartLabels = repeat((attempt) => this.loadLabels(attempt), () => {
      for (const row of this.rows.values()) row.isSettled = false;
      for (const label of this.list.querySelectorAll(".label")) setText(label, "");
    }, signal);
  }

  navigate(query) {
    const place = Object.fromEntries(Object.keys(this.place).map((name) => [name, query.get(name) ?? ""]));
    const { prefix, search } = place;
    this.scope = scopeOf(fromName(prefix), fromName(place.from), fromName(place.to));
    this.offerCreation();
    if (JSON.stringify(place) !== JSON.stringify(this.place)) {
      this.place = place;
      this.limit = PAGE_ROWS;
      this.problem.hidden = true;
      this.clear();
      this.restart?.();
    }
    for (const [field, name] of [[this.field, prefix], [this.searchField, search]]) if (field.name !== name || !name) field.set(name);
    this.path.replaceChildren(h("a", { href: "#/keys" }, "All keys"), ...Array.from(prefix.matchAll(/.[^/]*\/?/gs), (part) =>
      h("a", { href: this.hashOf({ prefix: prefix.slice(0, part.index) + part[0], search: "" }) }, keyName(part[0]))));
    const before = this.opened;
    this.opened = query.get("key") || null;
    const isOpen = this.opened !== null || query.has("new");
    const side = isOpen ? this.pane.element : this.latest;
    if (!this.side.contains(side)) this.side.replaceChildren(side);
    this.element.classList.toggle("open", isOpen);
    if (this.opened !== null) {
      this.pane.show(this.opened, this.signal);
      this.pane.name.focus({ preventScroll: true });
    } else if (isOpen) {
      this.pane.create(prefix);
    } else {
      this.pane.leave();
      Array.from(this.list.children).find((item) => item.dataset.name === before)?.firstChild.focus();
    }
    this.mark();
  }

  clear() {
    Object.assign(this, { feed: [], rows: new Map(), gone: [] });
    this.drawDeleted();
    this.list.replaceChildren();
    this.changes.replaceChildren();
    this.more.hidden = true;
    setText(this.found, "");
  }

  async follow(signal) {
    const { scope, limit, place: { search } } = this;
    const matches = matcher(search, scope.prefix);
    const load = async (at) => {
      const { rows, total, next, revision } = await (search ? searchFolder : listFolder)(scope, { search, limit, revision: at }, signal);
      Object.assign(this, { rows, total, next });
      return revision;
    };
    this.following = signal;
    try {
      if (search) setText(this.found, "Searching…");
      const revision = await load();
      this.problem.hidden = true;
      this.list.classList.remove("outdated");
      this.draw();
      // The user is looking for a name, unless this is a folder with something in it.
      const isLookup = Boolean(search) || !/(^|\/)$/.test(this.place.prefix) || (!this.rows.size && Boolean(this.place.prefix));
      this.gone = isLookup ? await searchDeleted(scope, { search, limit: DELETED_ROWS + 1 }, signal) : [];
      this.drawDeleted();
      for await (const events of watch(rangeOf(scope), revision, signal)) {
        for (const event of events) this.changed(event, matches, isLookup);
        this.drawDeleted();
        // Events do not name the unlisted keys that take the place of deleted ones.
        if (this.next && (this.rows.size < limit / 2 || (this.rows.size <= limit && this.isComplete))) await load(events.at(-1).kv.mod_revision);
        this.draw();
      }
    } finally {
      this.list.classList.add("outdated");
    }
  }

  /** Whether the rows account for every key. A search has no total. */
  get isComplete() {
    return [...this.rows.values()].reduce((sum, row) => sum + (row.size ?? 1), 0) === this.total;
  }

  /** Reload with a higher limit, so that all rows and folder sizes come from one revision. */
  loadMore() {
    this.limit *= 2;
    this.restart();
  }

  changed(event, matches, isLookup) {
    const [{ prefix }, { search }] = [this.scope, this.place];
    const key = fromBase64(event.kv.key);
    const name = nameOf(key);
    const isDeletion = event.type === "DELETE";
    const growth = isDeletion ? -1 : Number(event.kv.version === "1");
    this.total += growth;
    const isListed = this.next === null || compare(key, this.next) < 0;
    if (isListed && (!search || matches(key))) {
      const folder = search ? null : folderOf(key, prefix);
      const rowName = folder ? nameOf(folder) : name;
      const row = folder ? { key: folder, size: (this.rows.get(rowName)?.size ?? 0) + growth } : rowOf(key, event.kv);
      if (isDeletion && !row.size) this.rows.delete(rowName);
      else this.rows.set(rowName, { ...row, isFresh: true });
    }
    if (!isDeletion) this.gone = this.gone.filter((other) => other !== name);
    else if (isLookup && this.gone.length <= DELETED_ROWS && !this.gone.includes(name) && (!search || matches(key))) this.gone.push(name);
    this.feed.unshift({ name, isDeletion, revision: event.kv.mod_revision, version: event.kv.version, at: new Date() });
    this.feed.length = Math.min(this.feed.length, FEED_LINES);
  }

  draw() {
    const rows = [...this.rows.entries()].sort(([, one], [, other]) => compare(one.key, other.key));
    const excess = rows.splice(this.limit);
    for (const [name] of excess) this.rows.delete(name);
    if (excess.length) this.next = excess[0][1].key;
    const { search } = this.place;
    const found = h("p", {}, search ? `${this.next ? "The first " : ""}${plural(rows.length, "matching key")}` : plural(this.total, "key"),
      ...(this.scope.isLimited ? describeRange(this.place) : []), !search && this.next && `, showing the first ${plural(rows.length, "row")}`);
    if (found.textContent !== this.found.textContent) this.found.replaceChildren(...found.childNodes);
    this.more.hidden = !this.next;
    reconcile(this.list, rows.map(([name]) => name), (name) => {
      const isFolder = Boolean(this.rows.get(name).size);
      const item = h("li", { class: isFolder ? "folder" : null }, h("a", { href: this.hashOf(isFolder ? { prefix: name } : { key: name }) },
        h("span", { class: "name" }, keyName(name)), h("span", { class: "preview", translate: false }), h("span", { class: "label" }),
        h("span", { class: "version" })));
      this.onScreen.observe(item);
      return item;
    });
    rows.forEach(([, row], at) => {
      const link = this.list.children[at].firstChild;
      setText(link.lastChild, row.size ? plural(row.size, "key") : `v${row.version}`);
      if (row.preview !== undefined) setPreview(link, row.preview);
      if (row.isFresh) flash(link);
      row.isFresh = false;
    });
    this.loadPreviews();
    this.mark();
    if (this.latest.isConnected) {
      this.changes.replaceChildren(...this.feed.map((one) => h("li", {},
        h("time", {}, one.at.toLocaleTimeString("en-GB")),
        h("span", { class: one.isDeletion ? "deleted" : "put" }, one.isDeletion ? "deleted" : one.version === "1" ? "created" : "changed"),
        h("button", { type: "button", class: "link", onclick: () => this.go({ key: one.name }) }, keyName(one.name)),
        h("span", { class: "version" }, `revision ${count(one.revision)}`))));
    }
  }

  drawDeleted() {
    const [title, list] = this.deleted.children;
    this.deleted.hidden = !this.gone.length;
    setText(title, this.gone.length > DELETED_ROWS ? `The first ${DELETED_ROWS} deleted keys` : "Deleted keys");
    reconcile(list, this.gone.slice(0, DELETED_ROWS), (key) => h("li", {}, h("a", { href: this.hashOf({ key }) }, keyName(key))));
  }

  /** Fetch the values of the rows on screen. Listing with values could transfer hundreds of megabytes. */
  loadPreviews() {
    for (const item of this.list.children) {
      const row = this.rows.get(item.dataset.name);
      if (!item.isOnScreen || !row || row.size || row.preview !== undefined || row.isLoading) continue;
      row.isLoading = true;
      call("kv/range", { key: toBase64(row.key) }, this.following).then(({ kvs }) => {
        row.preview = preview(fromBase64(kvs?.[0].value)).text;
        if (this.rows.get(item.dataset.name) === row) setPreview(item.firstChild, row.preview);
      }, () => {
        row.isLoading = false; // the next redraw retries, and `follow` reports an outage
      });
    }
  }

  /** Ask the member which rows on screen belong to locks or queues. A waiter's turn or a delay's end comes without an event. */
  async loadLabels(signal) {
    const shown = Array.from(this.list.children, (item) => [item.querySelector(".label"), item.isOnScreen && this.rows.get(item.dataset.name)])
      .filter(([, row]) => row && !row.isSettled).slice(0, LABELED_ROWS);
    if (!shown.length) return;
    const groups = { keys: shown.filter(([, row]) => !row.size), folders: shown.filter(([, row]) => row.size) };
    const query = Object.fromEntries(Object.entries(groups).map(([name, group]) => [name, group.map(([, row]) => toBase64(row.key))]));
    this.isLabeling = true;
    const reply = await inspect("labels", query, signal).finally(() => (this.isLabeling = false));
    for (const [name, group] of Object.entries(groups)) {
      group.forEach(([label, row], at) => {
        const found = reply[name][at];
        row.isSettled = !(row.size ? found : found?.warning);
        setText(label, found?.text ?? "");
      });
    }
  }

  mark() {
    for (const item of this.list.children) item.firstChild.ariaCurrent = item.dataset.name === this.opened ? "true" : null;
  }

  /** List the other keys with a draft or a failed write, which would otherwise go unnoticed. */
  drawUnfinished() {
    const editors = this.pane.unfinished.filter((editor) => editor !== this.pane.editor);
    reconcile(this.unfinished, new Set(editors.map((editor) => (editor.isNew ? "" : editor.name))), (key) => h("li", {}, "Unfinished edit: ",
      h("button", { type: "button", class: "link", onclick: () => this.go(key ? { key } : { new: "" }) }, key ? keyName(key) : "New key")));
  }

  reasonFor(error, subject) {
    if (isDenied(error)) return `You do not have permission to read ${subject}.`;
    if (this.cluster && ownMember(this.cluster)?.is_learner) return "Keys cannot be browsed on a learner.";
    if (this.cluster && lostQuorum(this.cluster)) return "Keys cannot be read without a quorum. They will appear when it is back.";
    return `Could not read ${subject}: ${explanationOf(error)}`;
  }

  explain(error) {
    if (isDenied(error)) this.clear();
    this.isAwaitingAccess = isDenied(error) && this.access === UNKNOWN && this.askedFor !== null;
    if (this.isAwaitingAccess) return;
    const permitted = (isDenied(error) ? this.access.readable ?? [] : []).map(placeOf);
    const places = new Map(permitted.map(([label, place]) => [this.hashOf(place), label]));
    if (places.size === 1 && isTop(this.place) && !isTop(permitted[0][1])) return this.land(permitted[0][1]);
    setText(this.found, "");
    this.more.hidden = true;
    this.problem.hidden = false;
    setText(this.reason, `${this.reasonFor(error, "these keys")}${places.size ? " You can read:" : ""}`);
    reconcile(this.permitted, places.keys(), (href) => h("li", {}, h("a", { class: "link", href }, ...places.get(href))));
  }

  /** Replace the list of all keys with the only place that the user may read. The search and the open key stay. */
  land(place) {
    const open = this.pane.editor?.isNew ? { new: "" } : { key: this.opened ?? place.key };
    location.replace(this.hashOf({ ...place, search: this.place.search, key: null, ...open }));
  }
}

const isTop = ({ prefix, from, to }) => !prefix && !from && !to;

const describeRange = ({ from, to }) => [" from ", keyName(from), ...(to === "\0" ? [" on"] : [" up to ", keyName(to)])];

/** The nodes and the place of a link to the keys that a permission covers. */
function placeOf({ key, end }) {
  const [from, all] = [nameOf(key), { prefix: "", search: "", from: "", to: "" }];
  if (!end.length) return [[keyName(from)], { ...all, from, to: `${from}\0`, key: from }];
  if (compare(end, prefixEnd(key)) === 0) return [[keyName(from)], { ...all, prefix: from }];
  const range = { ...all, from, to: nameOf(end) };
  return [["the keys", ...describeRange(range)], range];
}

function rowOf(key, kv) {
  return { key, version: kv.version, preview: preview(fromBase64(kv.value)).text };
}

function setPreview(link, text) {
  setText(link.children[1], text);
  link.children[1].dir = directionOf(text);
}

function flash(element) {
  element.getAnimations().forEach((one) => one.cancel());
  element.animate([{ backgroundColor: "var(--flash)" }, {}], { duration: 1400, easing: "ease-out" });
}

function moveFocus(event) {
  const item = event.target.closest("li");
  const next = { ArrowDown: item?.nextElementSibling, ArrowUp: item?.previousElementSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.firstChild.focus();
}
