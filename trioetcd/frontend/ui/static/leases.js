// The lease list, and the keys attached to the selected lease.

import { addressOf } from "./address.js";
import { call, isDenied } from "./api.js";
import { compare, fromBase64, nameOf } from "./bytes.js";
import { count, duration, h, plural, reconcile, setFailure, setText } from "./dom.js";
import { explanationOf } from "./errors.js";
import { keyName } from "./names.js";

const PAGE_LEASES = 50; // each listed lease costs one request per refresh
const KEYS_MAX = 500;
const INTERVAL_MS = 5000;
const UNLISTED = "Listing the leases requires permission to read all of their keys. To see one lease, follow the link of a key that has it.";

/** A lease ID in hexadecimal. */
export const showLease = (id) => BigInt.asUintN(64, BigInt(id)).toString(16).padStart(16, "0");

const timeToLive = (hex, keys, signal) => call("lease/timetolive", { ID: String(BigInt.asIntN(64, BigInt(`0x${hex}`))), keys }, signal);

const remaining = ({ TTL = 0, grantedTTL }) => (Number(TTL) < 0 ? "expired or revoked" : `${duration(Number(TTL))} left of ${duration(Number(grantedTTL))}`);

export class LeasesView {
  constructor() {
    this.title = "Leases";
    this.limit = PAGE_LEASES;
    this.found = h("p", { class: "found", role: "status" });
    this.list = h("ol", { class: "keys" });
    this.more = h("button", { type: "button", hidden: true, onclick: () => {
      this.limit += PAGE_LEASES;
      this.wake();
    } }, "Show more");
    this.name = h("h3");
    this.facts = h("p", { class: "found" });
    this.keys = h("ol", { class: "keys attached" });
    this.element = h("div", { class: "browser" },
      h("section", { class: "panel" }, h("h3", {}, "Leases"), this.found, this.list, this.more),
      h("section", { class: "panel side" }, this.name, this.facts, this.keys));
  }

  async show(query, signal) {
    this.navigate(query);
    while (!signal.aborted) {
      const { promise: due, resolve } = Promise.withResolvers();
      this.wake = resolve;
      if (!document.hidden) {
        const replace = (list, status) => (error) => {
          if (signal.aborted) return;
          list.replaceChildren();
          if (list === this.list) this.more.hidden = true;
          if (isDenied(error) && list === this.list) setText(status, UNLISTED);
          else setFailure(status, `Could not read ${list === this.list ? "the leases" : "this lease"}: ${explanationOf(error)}`);
        };
        await this.loadSelected(signal).catch(replace(this.keys, this.facts));
        await this.loadList(signal).catch(replace(this.list, this.found));
      }
      setTimeout(resolve, INTERVAL_MS);
      await due;
    }
  }

  navigate(query) {
    this.selected = query.get("id");
    setText(this.name, this.selected ? `Lease ${this.selected}` : "Attached keys");
    setText(this.facts, this.selected ? "" : "Select a lease to see its keys.");
    this.keys.replaceChildren();
    this.wake?.();
  }

  async loadList(signal) {
    const { leases = [] } = await call("lease/leases", {}, signal);
    const ids = leases.map((lease) => showLease(lease.ID)).sort().slice(0, this.limit);
    const times = await Promise.all(ids.map((id) => timeToLive(id, false, signal)));
    this.more.hidden = ids.length === leases.length;
    setText(this.found, `${plural(leases.length, "lease")}${this.more.hidden ? "" : `, showing the first ${count(ids.length)}`}`);
    reconcile(this.list, ids, (id) => h("li", {}, h("a", { href: `#/leases?id=${id}` }, h("span", { class: "name" }, id), h("span", { class: "version" }))));
    ids.forEach((id, at) => {
      const link = this.list.children[at].firstChild;
      link.ariaCurrent = id === this.selected ? "true" : null;
      setText(link.lastChild, remaining(times[at]));
    });
  }

  async loadSelected(signal) {
    const id = this.selected;
    if (!id) return;
    if (!/^[0-9a-f]{1,16}$/i.test(id)) throw new Error("a lease ID has up to 16 hexadecimal digits.");
    const lease = await timeToLive(id, true, signal).catch(async (error) => {
      if (!isDenied(error)) throw error;
      return { ...await timeToLive(id, false, signal), isHidden: true };
    });
    if (id !== this.selected) return;
    const keys = lease.keys ?? [];
    const attached = `, ${plural(keys.length, "key")}${keys.length > KEYS_MAX ? `, showing ${KEYS_MAX}` : ""}`;
    setText(this.facts, remaining(lease) + (lease.isHidden ? ". Its keys are not listed, because you may not read all of them." : attached));
    reconcile(this.keys, keys.slice(0, KEYS_MAX).map(fromBase64).sort(compare).map(nameOf), (key) => {
      const href = addressOf("keys", { prefix: key.slice(0, key.lastIndexOf("/") + 1), key });
      return h("li", {}, h("a", { href }, h("span", { class: "name" }, keyName(key))));
    });
  }
}
