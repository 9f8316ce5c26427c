// The application shell: routing, cluster status, login and theme.

import { ApiError, hasToken, login, logout } from "./api.js";
import { ClientsView } from "./clients.js";
import { ClusterView, certificateNotice, quorumNotice, standbyNotice, summary } from "./cluster.js";
import { h, setText } from "./dom.js";
import { KeysView } from "./keys.js";
import { LeasesView } from "./leases.js";
import { poll } from "./poll.js";
import { TasksView } from "./tasks.js";

const find = (id) => document.getElementById(id);
const views = { cluster: new ClusterView(), keys: new KeysView(), leases: new LeasesView(), clients: new ClientsView(), tasks: new TasksView() };
const main = find("main");
let showing = null; // an AbortController for the current view's requests
let polling = new AbortController();
let elsewhere = []; // [name, URL] of the dashboard on the other members
let isAsking = false; // whether the login form is shown

const ALARMS = {
  NOSPACE: "The database is full, so writes are rejected. Delete keys and compact, or raise the quota. If the alarm stays active, disarm it.",
  CORRUPT: "Writes are rejected. Either the members' data is inconsistent (compare their hashes), or promoting a standby has fenced this cluster.",
};

const CERTIFICATE_HINT = " A client certificate logs you in if it names an existing user and the member runs with --ui-cert-auth.";

function route() {
  const [name, query] = location.hash.replace(/^#\/?/, "").split("?");
  return [views[name] ? name : "cluster", new URLSearchParams(query)];
}

function show() {
  const [name, query] = route();
  const view = views[name];
  for (const link of document.querySelectorAll("nav a")) {
    if (link.hash === `#/${name}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.title = `${view.title} – trioetcd`;
  if (isAsking) return;
  if (main.firstElementChild === view.element && showing && !showing.signal.aborted) {
    view.navigate?.(query);
    return;
  }
  main.replaceChildren(view.element);
  showing?.abort();
  showing = new AbortController();
  const { signal } = showing;
  view.show?.(query, signal)?.catch((error) => {
    if (!signal.aborted && !(error instanceof ApiError && error.needsLogin)) notice("view", "bad", error.message);
  });
  notice("view", null);
}

const notices = new Map();

/** Show a notice followed by links. A null `kind` removes it. */
function notice(id, kind, text, links = []) {
  const shown = notices.get(id);
  if (!kind) {
    shown?.remove();
    notices.delete(id);
  } else if (shown) {
    shown.className = `notice ${kind}`;
    setText(shown.firstChild, text);
  } else {
    const element = h("p", { class: `notice ${kind}` }, h("span", {}, text), ...links.map(([name, href]) => h("a", { href }, name)));
    notices.set(id, element);
    find("notices").append(element);
  }
}

function onOverview(cluster, error) {
  const state = find("state");
  if (error) {
    if (error.status === 403 && !hasToken()) askToLogIn(); // the certificate's user does not exist
    if (isAsking) return;
    state.className = "state bad";
    setText(state, "This member is not responding");
    main.classList.add("stale");
    views.cluster.interrupt();
    notice("gone", "warn", "Showing the last known state. Try the dashboard on another member:", elsewhere);
    return;
  }
  main.classList.remove("stale");
  notice("gone", null);
  elsewhere = cluster.members.filter((member) => member.id !== cluster.id && member.overview)
    .flatMap((member) => member.client_urls.filter((url) => /^https?:/.test(url)).map((url) => [member.name, `${url}/ui/`]));
  const [kind, text] = summary(cluster);
  state.className = `state ${kind}`;
  setText(state, text);
  find("logout").hidden = !cluster.auth;
  find("logout").disabled = !hasToken(); // a page cannot make the browser stop presenting a certificate
  setText(find("logout"), hasToken() ? `Log out ${cluster.user}` : `${cluster.user} (certificate)`);
  for (const name of Object.keys(ALARMS)) {
    const raised = cluster.alarms.some((one) => one.alarm === name);
    notice(name, raised ? "bad" : null, ALARMS[name]);
  }
  notice("quorum", ...quorumNotice(cluster));
  notice("standby", ...standbyNotice(cluster));
  notice("certificate", ...certificateNotice(cluster));
  views.cluster.update(cluster);
  views.keys.update(cluster);
}

function begin() {
  show();
  polling = new AbortController();
  poll(onOverview, polling.signal);
}

function askToLogIn() {
  if (isAsking) return;
  isAsking = true;
  showing?.abort();
  polling.abort();
  find("logout").hidden = true;
  const name = h("input", { id: "user", autocomplete: "username", required: true });
  const password = h("input", { id: "password", type: "password", autocomplete: "current-password", required: true });
  const failure = h("p", { class: "failure", role: "alert" });
  const form = h("form", { class: "login panel", onsubmit: async (event) => {
    event.preventDefault();
    try {
      await login(name.value, password.value);
    } catch (error) {
      setText(failure, error.message);
      return;
    }
    const previous = views.keys.cluster?.user;
    if (previous && previous !== name.value) {
      views.keys.pane.leave();
      views.keys.pane.drafts.clear();
      location.reload(); // the views still hold what the previous user could read
      return;
    }
    isAsking = false;
    begin();
  } },
  h("h2", {}, "Log in"), h("p", {}, "Authentication is required.", location.protocol === "https:" ? CERTIFICATE_HINT : ""),
  h("div", { class: "field" }, h("label", { for: "user" }, "User"), name),
  h("div", { class: "field" }, h("label", { for: "password" }, "Password"), password),
  failure, h("button", { class: "main" }, "Log in"));
  const state = find("state");
  state.className = "state";
  setText(state, "Not logged in");
  main.replaceChildren(form);
  name.focus();
}

const THEMES = ["auto", "light", "dark"];

function setTheme(theme) {
  document.documentElement.dataset.theme = theme;
  localStorage.setItem("trioetcd-theme", theme);
  setText(find("theme"), { auto: "Theme: system", light: "Theme: light", dark: "Theme: dark" }[theme]);
}

setTheme(localStorage.getItem("trioetcd-theme") ?? "auto");
find("theme").addEventListener("click", () => {
  setTheme(THEMES[(THEMES.indexOf(document.documentElement.dataset.theme) + 1) % THEMES.length]);
});
find("logout").addEventListener("click", () => {
  logout();
  askToLogIn();
});
find("skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
window.addEventListener("login-needed", askToLogIn);
window.addEventListener("hashchange", show);
window.addEventListener("beforeunload", (event) => {
  if (views.keys.pane.hasDraft || views.keys.pane.drafts.size) event.preventDefault(); // the browser asks for confirmation
});
begin();
