// The load that each client puts on this member. The member measures for a second before it responds.

import { get } from "./api.js";
import { count, h, plural, reconcile, setText, size } from "./dom.js";
import { explanationOf } from "./errors.js";

const INTERVAL_MS = 1000;

function hostsOf({ hosts = [], host_count: all = 0 }) {
  const lines = hosts.map(({ host, calls_per_second: rate }) => (all > 1 ? `${host} (${count(rate)}/s)` : host));
  return [...lines, ...(all > hosts.length ? [`and ${count(all - hosts.length)} more`] : [])].join("\n");
}

const COLUMNS = [
  ["Client", (row) => row.client],
  ["Kind", (row) => row.kind],
  ["Hosts", hostsOf],
  ["Calls/s", (row) => count(row.calls_per_second)],
  ["Waiting", (row) => count(row.waiting)],
  ["Refused/s", (row) => count(row.refusals_per_second)],
  ["In/s", (row) => size(row.received_bytes_per_second)],
  ["Out/s", (row) => size(row.sent_bytes_per_second)],
  ["Watchers", (row) => count(row.watchers)],
  ["Connections", (row) => count(row.connections)],
  ["Busiest RPC", (row) => row.busiest_rpc],
  ["Limit", (row) => row.limit],
];

export class ClientsView {
  constructor() {
    this.title = "Clients";
    this.found = h("p", { class: "found", role: "status" });
    this.failure = h("p", { class: "failure", role: "alert" });
    this.rows = h("tbody", { translate: false });
    this.element = h("div", { class: "panel clients" }, h("h3", {}, "Clients of this member"), this.found, this.failure,
      h("table", {}, h("thead", {}, h("tr", {}, ...COLUMNS.map(([title]) => h("th", { scope: "col" }, title)))), this.rows));
  }

  async show(_, signal) {
    this.draw([], "Measuring…", "");
    while (!signal.aborted) {
      try {
        if (!document.hidden) {
          const { clients, count: all, limits_error: ignored } = await get("clients", signal);
          const shown = clients.length < all ? `, showing the ${count(clients.length)} busiest` : "";
          this.draw(clients, plural(all, "client") + shown, ignored && `The limits file is ignored: ${ignored}`);
        }
      } catch (error) {
        if (signal.aborted) return;
        if (error.status === 403) this.draw([], "Only a user with the root role can see the clients.", "");
        else this.draw([], "", `Could not read the clients: ${explanationOf(error)}`);
      }
      await new Promise((resolve) => setTimeout(resolve, INTERVAL_MS));
    }
  }

  draw(clients, found, failure) {
    setText(this.found, found);
    setText(this.failure, failure);
    reconcile(this.rows, clients.map((row) => `${row.kind} ${row.client}`), () => h("tr", {}, ...COLUMNS.map(() => h("td"))));
    clients.forEach((row, at) => COLUMNS.forEach(([, text], column) => setText(this.rows.children[at].children[column], text(row))));
  }
}
