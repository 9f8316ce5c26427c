// The application shell: routing, cluster status, login and theme.
//
// Everything that a user has read is held by the views of their session. They are discarded when the session ends, so a
// late response can only reach elements that are no longer in the page.

import { guardAddress, heirOf, parseAddress } from "./address.js";
import { ApiError, forgetToken, hasToken, isDenied, isLoggedOut, login, logout, ownMember } from "./api.js";
import { ClientsView } from "./clients.js";
import { ClusterView, certificateNotice, lostQuorum, quorumNotice, standbyNotice, summary } from "./cluster.js";
import { duration, h, setText } from "./dom.js";
import { explanationOf, whySessionEnded } from "./errors.js";
import { KeysView } from "./keys.js";
import { LeasesView } from "./leases.js";
import { poll } from "./poll.js";
import { RecipesView } from "./recipes.js";
import { TasksView } from "./tasks.js";

const find = (id) => document.getElementById(id);
const NO_VIEW = { title: "Not found", element: h("p", { class: "panel" }, "There is no view at this address. Choose one above.") };
const main = find("main");
let views = null; // those of the current session, if there is one
let user; // the session's user according to its overviews, which is "" without authentication
let suspended = null; // { user, editors } of the last session, until the next user is known
let showing = null; // an AbortController for the current view's requests
let polling = null; // an AbortController for the overview's requests
let updatedAt = null; // when the last overview arrived
let elsewhere = []; // [name, URL] of the dashboard on the other voting members
let isAsking = false; // whether the login form is shown

const ALARMS = {
  NOSPACE: "The database is full, so writes are rejected. Delete keys and compact, or raise the quota. If the alarm stays active, disarm it.",
  CORRUPT: "Writes are rejected. Either the members' data is inconsistent (compare their hashes), or promoting a standby has fenced this cluster.",
};

function memoryNotice(cluster) {
  const names = cluster.members.filter((member) => member.overview?.is_memory_full).map((member) => member.name);
  return names.length ? `Data fills the memory of ${names.join(", ")}, so writes are rejected. Compact, after deleting keys if necessary, or raise the memory limit.` : null;
}

const LEARNER = "This member is a learner, which serves no keys, leases or logins. Use the dashboard of a voting member.";

const LOGGED_OUT = "You have logged out.";

const CERTIFICATE_HINT = " A client certificate logs you in if it names an existing user and the member runs with --ui-cert-auth.";

function show() {
  guardAddress(user);
  const [path, query] = parseAddress(location.hash);
  const name = path || "cluster";
  for (const link of document.querySelectorAll("nav a")) {
    if (link.hash === `#/${name}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  const view = views && (Object.hasOwn(views, name) ? views[name] : NO_VIEW);
  document.title = view ? `${view.title} – trioetcd` : "trioetcd";
  if (!view) return;
  if (main.firstElementChild === view.element && showing && !showing.signal.aborted) {
    view.navigate?.(query);
    return;
  }
  main.replaceChildren(view.element);
  showing?.abort();
  showing = new AbortController();
  const { signal } = showing;
  view.show?.(query, signal)?.catch((error) => {
    if (!signal.aborted && !(error instanceof ApiError && error.needsLogin)) notice("view", "bad", `This view has stopped: ${explanationOf(error)}`);
  });
  notice("view", null);
}

const notices = new Map();

/** Show a notice followed by links. A null `kind` removes it. */
function notice(id, kind, text, links = []) {
  const look = JSON.stringify([kind, links]);
  if (notices.get(id)?.look !== look) {
    notices.get(id)?.element.remove();
    notices.delete(id);
    if (!kind) return;
    const words = h("span");
    const element = h("p", { class: `notice ${kind}` }, words, ...links.map(([name, href]) => h("a", { href }, name)));
    notices.set(id, { look, words, element });
    find("notices").append(element);
  }
  setText(notices.get(id).words, text);
}

function setState(kind, text) {
  find("state").className = `state ${kind}`;
  setText(find("state"), text);
}

function onFailure(error) {
  if (isDenied(error)) onRejected(error); // the user of the token or the certificate does not exist
  if (error.needsLogin || isDenied(error)) {
    if (isAsking) setState("", "Not logged in");
    return;
  }
  setState("bad", error.isRefusal ? "This member refuses the request" : "This member is not responding");
  if (isAsking) return;
  main.classList.add("stale");
  views?.cluster.interrupt();
  const age = updatedAt ? `Showing the last known state, from ${duration((Date.now() - updatedAt) / 1000)} ago` : "Nothing is known yet";
  notice("gone", "warn", `${age}: ${explanationOf(error).replace(/\.?$/, ".")}${elsewhere.length ? " Try the dashboard on another member:" : ""}`, elsewhere);
}

function onOverview(cluster, error) {
  if (error) return onFailure(error);
  if (isAsking) return cluster.auth ? setState("", "Not logged in") : begin(); // authentication may have been disabled
  if (user !== undefined && user !== cluster.user) {
    endSession();
    return begin();
  }
  const isFirst = user === undefined;
  user = cluster.user;
  if (!views) startSession(cluster);
  else if (isFirst && guardAddress(user)) show();
  updatedAt = Date.now();
  main.classList.remove("stale");
  main.classList.toggle("no-quorum", Boolean(lostQuorum(cluster)));
  notice("gone", null);
  elsewhere = cluster.members.filter((member) => member.id !== cluster.id && member.overview && !member.is_learner)
    .flatMap((member) => member.client_urls.filter((url) => /^https?:/.test(url)).map((url) => [member.name, `${url}/ui/`]));
  setState(...summary(cluster));
  find("logout").hidden = !cluster.auth;
  find("logout").disabled = !hasToken(); // a page cannot make the browser stop presenting a certificate
  setText(find("logout"), hasToken() ? `Log out ${cluster.user}` : `${cluster.user} (certificate)`);
  notice("learner", ownMember(cluster)?.is_learner ? "warn" : null, LEARNER, elsewhere);
  for (const name of Object.keys(ALARMS)) {
    const raised = cluster.alarms.some((one) => one.alarm === name);
    notice(name, raised ? "bad" : null, (name === "NOSPACE" && memoryNotice(cluster)) || ALARMS[name]);
  }
  notice("quorum", ...quorumNotice(cluster));
  notice("standby", ...standbyNotice(cluster));
  notice("certificate", ...certificateNotice(cluster));
  views.cluster.update(cluster);
  views.keys.update(cluster);
}

/** Create the views. Only the same user gets back a suspended session, unless there is no authentication to hide anything. */
function startSession(cluster) {
  views = { cluster: new ClusterView(), keys: new KeysView(), locks: new RecipesView(), leases: new LeasesView(), clients: new ClientsView(), tasks: new TasksView() };
  const isResumed = suspended && (!cluster.auth || cluster.user === heirOf(suspended.user));
  const isEditLost = !isResumed && suspended?.editors.some((editor) => editor.isEdited);
  if (isResumed) views.keys.pane.adopt(suspended.editors);
  suspended = null;
  show();
  // A client certificate changes the user without the login form, which would have warned of this.
  if (isEditLost) notice("view", "warn", "The user has changed, so the unsaved edits of the previous session were discarded.");
}

/** Stop the session's requests, and remove all that it displayed. */
function endSession() {
  showing?.abort();
  polling?.abort();
  if (user !== undefined) {
    views.keys.pane.leave();
    suspended = { user, editors: views.keys.pane.unfinished };
  }
  [views, user, updatedAt, elsewhere] = [null, undefined, null, []];
  main.replaceChildren();
  main.className = "";
  for (const id of notices.keys()) notice(id, null);
  find("logout").hidden = true;
  setText(find("logout"), "Log out");
  setState("", "Connecting…");
}

function startPolling() {
  polling?.abort();
  polling = new AbortController();
  poll(onOverview, polling.signal);
}

/** After another session, or at an address that one has visited, the views wait for the overview that names the user. */
function begin() {
  isAsking = false;
  main.replaceChildren();
  setState("", "Connecting…");
  guardAddress(user);
  if (!suspended && !history.state) startSession();
  startPolling();
}

function whyLoginFailed(error) {
  if (/not supported for learner/.test(error.message)) return LEARNER;
  if (/no leader|leader changed|request timed out|deadline exceeded/.test(error.message)) {
    return "A login needs a quorum, and this member could not reach one. Start or reconnect the members that are down.";
  }
  return `Could not log in: ${explanationOf(error)}`;
}

const onRejected = (error) =>
  askToLogIn(isLoggedOut() ? LOGGED_OUT : whySessionEnded(error, { hadToken: hasToken(), wasAnonymous: user === "" }));

function askToLogIn(reason) {
  if (isAsking) return;
  isAsking = true;
  forgetToken();
  endSession();
  guardAddress(user);
  startPolling();
  const name = h("input", { id: "user", autocomplete: "username", required: true });
  const password = h("input", { id: "password", type: "password", autocomplete: "current-password", required: true });
  const failure = h("p", { class: "failure", role: "alert" });
  const submit = h("button", { class: "main" }, "Log in");
  const form = h("form", { class: "login panel", onsubmit: async (event) => {
    event.preventDefault();
    setText(failure, "");
    setText(submit, "Logging in…");
    submit.disabled = true;
    try {
      await login(name.value, password.value);
    } catch (error) {
      setText(failure, whyLoginFailed(error));
      setText(submit, "Log in");
      submit.disabled = false;
      return;
    }
    if (form.isConnected) begin();
  } },
  h("h2", {}, "Log in"), reason ? h("p", { role: "status" }, reason) : null,
  h("p", {}, "Authentication is required.", location.protocol === "https:" ? CERTIFICATE_HINT : ""),
  suspended?.editors.length ? h("p", {}, `Your unsaved edits are kept only if you log in as ${heirOf(suspended.user)}.`) : null,
  h("div", { class: "field" }, h("label", { for: "user" }, "User"), name),
  h("div", { class: "field" }, h("label", { for: "password" }, "Password"), password),
  failure, submit);
  setState("", "Not logged in");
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
  askToLogIn(LOGGED_OUT);
});
window.addEventListener("storage", () => isLoggedOut() && askToLogIn(LOGGED_OUT));
find("skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
window.addEventListener("login-needed", ({ detail: error }) => onRejected(error));
// The Back button can revive this document after someone else has logged in.
window.addEventListener("pagehide", endSession);
window.addEventListener("pageshow", ({ persisted }) => persisted && begin());
window.addEventListener("hashchange", show);
// Two entries can have the same visible address, and then there is no "hashchange".
window.addEventListener("popstate", () => guardAddress(user) && show());
window.addEventListener("beforeunload", (event) => {
  const editors = views?.keys.pane.unfinished ?? suspended?.editors ?? [];
  if (editors.some((editor) => editor.isEdited)) event.preventDefault(); // the browser asks for confirmation
});
begin();
