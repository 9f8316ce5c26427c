// The key browser: a live list of the keys and folders under a prefix.

import { accessOf } from "./access.js";
import { call, watch } from "./api.js";
import { compare, fromBase64, parseKey, preview, showKey, toBase64 } from "./bytes.js";
import { lostQuorum } from "./cluster.js";
import { count, h, plural, reconcile, setText } from "./dom.js";
import { folderOf, listFolder, matches, rangeOf, searchFolder } from "./folders.js";
import { KeyPane } from "./key.js";

const PAGE_ROWS = 200;
const FEED_LINES = 40;
const DRAW_MS = 250; // limits redraws on a busy cluster
const RETRY_MS = 1000;

export class KeysView {
  constructor() {
    this.title = "Keys";
    this.prefix = "";
    this.search = "";
    this.rows = new Map(); // as `listFolder` returns them, with a `preview` once the value is known
    this.onScreen = new IntersectionObserver((entries) => {
      for (const entry of entries) entry.target.isOnScreen = entry.isIntersecting;
      this.loadPreviews();
    });
    this.limit = PAGE_ROWS;
    this.path = h("p", { class: "path", role: "navigation", "aria-label": "Parent folders" });
    this.feed = [];
    this.cluster = null;
    this.access = { mayWrite: () => false, readable: null };
    this.field = h("input", { type: "search", id: "prefix", spellcheck: false, autocomplete: "off", placeholder: "all keys" });
    this.searchField = h("input", { type: "search", id: "search", spellcheck: false, autocomplete: "off", placeholder: "any text" });
    this.found = h("p", { class: "found", role: "status" });
    this.list = h("ol", { class: "keys", onkeydown: moveFocus });
    this.more = h("button", { type: "button", onclick: () => this.loadMore(), hidden: true }, "Show more");
    this.problem = h("div", { class: "problem", hidden: true });
    this.changes = h("ol", { class: "feed" });
    this.latest = h("section", { class: "panel latest" }, h("h3", {}, "Latest changes"),
      h("p", { class: "hint" }, "Select a key to see its value and history. Changes appear here as they happen."), this.changes);
    this.pane = new KeyPane({ close: () => this.go({ key: null }), open: (key) => this.go({ key }) });
    this.side = h("div", { class: "side" }, this.latest);
    this.element = h("div", { class: "browser" },
      h("section", { class: "panel list" },
        h("form", { class: "bar", role: "search", onsubmit: (event) => {
          event.preventDefault();
          this.go({ prefix: this.field.value, search: this.searchField.value, key: null });
        } },
        h("div", { class: "field" }, h("label", { for: "prefix" }, "Key prefix"), this.field),
        h("div", { class: "field" }, h("label", { for: "search" }, "Name contains"), this.searchField),
        h("button", {}, "Find"),
        this.create = h("button", { type: "button", onclick: () => this.go({ key: "", isNew: true }) }, "New key")),
        this.path, this.found, this.problem, this.list, this.more),
      this.side);
  }

  go(place) {
    location.hash = this.hashOf(place);
  }

  hashOf({ prefix = this.prefix, search = this.search, key, isNew = false }) {
    const query = new URLSearchParams();
    if (prefix) query.set("prefix", prefix);
    if (search) query.set("search", search);
    if (isNew) query.set("new", "");
    else if (key !== null && key !== undefined) query.set("key", key);
    return `#/keys${query.size ? `?${query}` : ""}`;
  }

  async update(cluster) {
    const isOther = this.cluster?.user !== cluster.user || this.cluster?.auth !== cluster.auth;
    this.cluster = cluster;
    if (!isOther && !this.mustAskAgain) return;
    this.mustAskAgain = false;
    this.access = await accessOf(cluster).catch((error) => {
      this.mustAskAgain = error.status !== 403; // as without quorum, so the next overview asks again
      return { mayWrite: () => false, readable: [] };
    });
    this.pane.setAccess(this.access);
  }

  /** Watch the keys while the view is open. A hidden tab releases its connection, since browsers allow few per host. */
  async show(query, signal) {
    this.navigate(query);
    while (!signal.aborted) {
      if (document.hidden) {
        await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
        continue;
      }
      this.following = new AbortController();
      const stop = () => this.following.abort();
      const hide = () => document.hidden && stop();
      signal.addEventListener("abort", stop);
      document.addEventListener("visibilitychange", hide);
      try {
        await this.follow(parseKey(this.prefix), this.following.signal);
      } catch (error) {
        if (!this.following.signal.aborted) this.explain(error);
      } finally {
        signal.removeEventListener("abort", stop);
        document.removeEventListener("visibilitychange", hide);
      }
      if (!this.following.signal.aborted) await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }

  navigate(query) {
    const prefix = query.get("prefix") ?? "";
    const search = query.get("search") ?? "";
    if (prefix !== this.prefix || search !== this.search) {
      Object.assign(this, { prefix, search });
      this.feed = [];
      this.limit = PAGE_ROWS;
      this.rows.clear();
      this.list.replaceChildren();
      this.following?.abort(); // `show` restarts with the new prefix
    }
    this.field.value = prefix;
    this.searchField.value = search;
    this.path.replaceChildren(h("a", { href: "#/keys" }, "All keys"), ...Array.from(prefix.matchAll(/.[^/]*\/?/g), (part) =>
      h("a", { href: `#/keys?${new URLSearchParams({ prefix: prefix.slice(0, part.index) + part[0] })}` }, part[0])));
    const [key, isNew] = [query.get("key"), query.has("new")];
    this.side.replaceChildren(key === null && !isNew ? this.latest : this.pane.element);
    this.element.classList.toggle("open", key !== null || isNew);
    const before = this.opened;
    this.opened = key;
    if (key !== null) {
      this.pane.show(parseKey(key));
      this.pane.name.focus({ preventScroll: true });
    } else if (isNew) {
      this.pane.create(this.prefix);
    } else {
      this.pane.leave();
      this.linkOf(before)?.focus(); // return focus to the key that was open
    }
    this.mark(key);
  }

  async follow(prefix, signal) {
    if (this.search) setText(this.found, "Searching…");
    const listing = this.search ? searchFolder(prefix, this.search, this.limit, signal) : listFolder(prefix, this.limit, signal);
    const { rows, total = 0, next, revision } = await listing.finally(() => void this.pane.catchUp());
    Object.assign(this, { rows, total, next });
    this.problem.hidden = true;
    this.draw();
    for await (const result of watch({ ...rangeOf(prefix), start_revision: String(BigInt(revision) + 1n) }, signal)) {
      if (result.canceled) throw new Error(result.cancel_reason || "The watch was canceled.");
      for (const event of result.events ?? []) this.changed(event, prefix);
    }
  }

  /** Reload with a higher limit, so that all rows and folder sizes come from one revision. */
  loadMore() {
    this.limit *= 2;
    this.following.abort();
  }

  changed(event, prefix) {
    const key = fromBase64(event.kv.key);
    const shown = showKey(key);
    const isDeletion = event.type === "DELETE";
    const growth = isDeletion ? -1 : Number(event.kv.version === "1");
    this.total += growth;
    const isListed = this.next === null || compare(key, this.next) < 0;
    if (isListed && (!this.search || matches(key, prefix, this.search))) {
      const folder = this.search ? null : folderOf(key, prefix);
      const name = folder ? showKey(folder) : shown;
      const row = folder ? { key: folder, size: (this.rows.get(name)?.size ?? 0) + growth } : rowOf(key, event.kv);
      if (isDeletion && !row.size) this.rows.delete(name);
      else this.rows.set(name, { ...row, isFresh: true });
    }
    this.feed.unshift({ shown, isDeletion, revision: event.kv.mod_revision, version: event.kv.version, at: new Date() });
    this.feed.length = Math.min(this.feed.length, FEED_LINES);
    this.pane.changed(key, event);
    this.drawing ??= setTimeout(() => this.draw(), DRAW_MS);
  }

  draw() {
    clearTimeout(this.drawing);
    this.drawing = null;
    const rows = [...this.rows.entries()].sort(([, one], [, other]) => compare(one.key, other.key));
    const excess = rows.splice(this.limit);
    for (const [name] of excess) this.rows.delete(name);
    if (excess.length) this.next = excess[0][1].key;
    if (this.search) setText(this.found, `${this.next ? "The first " : ""}${plural(rows.length, "matching key")}`);
    else setText(this.found, `${plural(this.total, "key")}${this.next ? `, showing the first ${plural(rows.length, "row")}` : ""}`);
    this.more.hidden = !this.next;
    reconcile(this.list, rows.map(([shown]) => shown), (shown) => {
      const isFolder = Boolean(this.rows.get(shown).size);
      const item = h("li", { class: isFolder ? "folder" : null }, h("a", { href: this.hashOf(isFolder ? { prefix: shown } : { key: shown }) },
        h("span", { class: "name" }, shown), h("span", { class: "preview" }), h("span", { class: "version" })));
      if (!isFolder) this.onScreen.observe(item);
      return item;
    });
    rows.forEach(([, row], at) => {
      const link = this.list.children[at].firstChild;
      setText(link.lastChild, row.size ? plural(row.size, "key") : `v${row.version}`);
      if (row.preview !== undefined) setText(link.children[1], row.preview);
      if (row.isFresh) flash(link);
      row.isFresh = false;
    });
    this.loadPreviews();
    this.mark(new URLSearchParams(location.hash.split("?")[1]).get("key"));
    if (this.latest.isConnected) {
      this.changes.replaceChildren(...this.feed.map((one) => h("li", {},
        h("time", {}, one.at.toLocaleTimeString("en-GB")),
        h("span", { class: one.isDeletion ? "deleted" : "put" }, one.isDeletion ? "deleted" : one.version === "1" ? "created" : "changed"),
        h("button", { type: "button", class: "link", onclick: () => this.go({ key: one.shown }) }, one.shown),
        h("span", { class: "version" }, `revision ${count(one.revision)}`))));
    }
  }

  /** Fetch the values of the rows on screen. Listing with values could transfer hundreds of megabytes. */
  loadPreviews() {
    for (const item of this.list.children) {
      const row = this.rows.get(item.dataset.name);
      if (!item.isOnScreen || !row || row.preview !== undefined || row.isLoading) continue;
      row.isLoading = true;
      call("kv/range", { key: toBase64(row.key) }, this.following.signal).then(({ kvs }) => {
        row.preview = preview(fromBase64(kvs?.[0].value)).text;
        if (this.rows.get(item.dataset.name) === row) setText(item.firstChild.children[1], row.preview);
      }, () => {
        row.isLoading = false; // the next redraw retries, and `follow` reports an outage
      });
    }
  }

  linkOf(shown) {
    return Array.from(this.list.querySelectorAll("a")).find((link) => link.firstChild.textContent === shown);
  }

  mark(shown) {
    for (const link of this.list.querySelectorAll("a")) {
      if (link.firstChild.textContent === shown) link.setAttribute("aria-current", "true");
      else link.removeAttribute("aria-current");
    }
  }

  reasonFor(error) {
    if (/permission denied/.test(error.message)) return "You do not have permission to read these keys.";
    if (this.cluster && lostQuorum(this.cluster)) return "Keys cannot be read without a quorum. They will appear when it is back.";
    return error.message;
  }

  explain(error) {
    const readable = this.access.readable ?? [];
    setText(this.found, "");
    this.rows.clear();
    this.list.replaceChildren();
    this.more.hidden = true;
    this.problem.hidden = false;
    this.problem.replaceChildren(h("p", {}, this.reasonFor(error)));
    if (!readable.length) return;
    this.problem.append(h("p", {}, "You can read these prefixes:"), h("ul", {}, ...readable.map((one) => h("li", {},
      h("button", { type: "button", class: "link", onclick: () => this.go({ prefix: showKey(one.key), key: null }) }, showKey(one.key))))));
  }
}

function rowOf(key, kv) {
  return { key, version: kv.version, preview: preview(fromBase64(kv.value)).text };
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
