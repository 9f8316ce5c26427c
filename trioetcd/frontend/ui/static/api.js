// Client for the member's JSON API. Paths are relative, so the page works behind a proxy that adds a prefix.

const TOKEN = "trioetcd-token";
const UNAVAILABLE = 14; // the gRPC status code

let isStandby = false; // according to the latest overview

export class ApiError extends Error {
  constructor(message, status, code) {
    super(message);
    this.status = status;
    this.code = code;
  }

  /** Whether the user must log in, or log in again. */
  get needsLogin() {
    return this.status === 401 || /user name is empty|invalid auth token|revision of auth store is old/.test(this.message);
  }
}

const headers = () => {
  const token = sessionStorage.getItem(TOKEN);
  return token === null ? {} : { Authorization: token };
};

async function checked(response) {
  if (response.ok) return response;
  const text = await response.text();
  let reply = {};
  try {
    reply = JSON.parse(text);
  } catch {
    // Not JSON: the body itself is used as the message.
  }
  const error = new ApiError(reply.message ?? reply.error?.message ?? (text.trim() || response.statusText), response.status, reply.code);
  if (error.needsLogin) window.dispatchEvent(new CustomEvent("login-needed"));
  throw error;
}

/** Fetch a JSON document. */
export async function get(path, signal) {
  return (await checked(await fetch(`../${path}`, { headers: headers(), signal, cache: "no-store" }))).json();
}

/** The standby status of the member that sent an overview. A normal cluster has none. */
export const standbyOf = (cluster) => cluster.members.find((member) => member.id === cluster.id)?.overview?.standby;

export async function getOverview(signal) {
  const cluster = await get("ui/overview", signal);
  isStandby = Boolean(standbyOf(cluster));
  return cluster;
}

/** Call the JSON gateway, for example `call("kv/range", {key})`. On a standby, reads are serializable. */
export async function call(method, request, signal) {
  const body = JSON.stringify(request);
  try {
    return (await checked(await fetch(`../v3/${method}`, { method: "POST", body, headers: headers(), signal }))).json();
  } catch (error) {
    if (method !== "kv/range" || request.serializable || error.code !== UNAVAILABLE) throw error;
    if (!isStandby) await getOverview(signal); // a view can start before the first poll has finished
    if (!isStandby) throw error;
    return call(method, { ...request, serializable: true }, signal);
  }
}

/** Yield watch responses until `signal` aborts. */
export async function* watch(request, signal) {
  const body = JSON.stringify({ create_request: request });
  const response = await checked(await fetch("../v3/watch", { method: "POST", body, headers: headers(), signal }));
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    for (const line of lines) {
      if (!line) continue;
      const reply = JSON.parse(line);
      if (reply.error) throw new ApiError(reply.error.message, response.status, reply.error.grpc_code);
      yield reply.result;
    }
  }
}

export async function login(name, password) {
  sessionStorage.removeItem(TOKEN);
  const { token } = await call("auth/authenticate", { name, password });
  sessionStorage.setItem(TOKEN, token);
}

export const logout = () => sessionStorage.removeItem(TOKEN);

export const hasToken = () => sessionStorage.getItem(TOKEN) !== null;
