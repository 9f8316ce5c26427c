// The part of the page's address after "#", such as `#/keys?prefix=app%2F`. Its values are percent-encoded bytes.
//
// URLSearchParams would replace the bytes of a name that are not UTF-8.

import { fromName, nameOf, parseHex, toHex } from "./bytes.js";

const encode = (name) => name.replace(/[^\w.~-]+/g, (part) => toHex(fromName(part)).toUpperCase().replace(/^|\s/g, "%"));
const decode = (text) => text.replaceAll("+", " ").replace(/(?:%[0-9a-f]{2})+/gi, (part) => nameOf(parseHex(part.replaceAll("%", ""))));

export function addressOf(view, values) {
  const query = Object.entries(values).map(([name, value]) => `${name}=${encode(value)}`).join("&");
  return `#/${view}${query && `?${query}`}`;
}

/** Return the name of the view, and a map of the values. */
export function parseAddress(hash) {
  const [, view, query] = hash.match(/^#?\/?([^?]*)\??(.*)/s);
  return [view, new Map(query.split("&").map((pair) => pair.match(/([^=]*)=?(.*)/s).slice(1).map(decode)))];
}

/** The user who may continue a session of `user`. Root can read everything that an anonymous user could. */
export const heirOf = (user) => user || "root";

/**
 * Show the values of the current history entry only to the user who visited it. Return whether the address changed.
 *
 * A page cannot delete the entries that Back leads to, so each one records its user. `user` is "" without
 * authentication, and undefined while it is unknown.
 */
export function guardAddress(user) {
  const { owner = user, address = location.hash } = history.state ?? {};
  if (owner === undefined) return false;
  const [state, shown] = user === "" || user === heirOf(owner) ? [{ owner: user }, address] : [{ owner, address }, address.split("?")[0]];
  const isChanged = shown !== location.hash;
  // Browsers limit the rate of these calls.
  if (isChanged || JSON.stringify(state) !== JSON.stringify(history.state)) history.replaceState(state, "", shown || null);
  return isChanged;
}
