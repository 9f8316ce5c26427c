// The current user's permissions, used to explain unavailable actions. The server enforces them regardless.

import { call, ownMember, standbyOf } from "./api.js";
import { compare, fromBase64, isBefore, isUnbounded } from "./bytes.js";

const ALL_KEYS = [{ kind: "READWRITE", key: new Uint8Array(), end: Uint8Array.of(0) }];

/** Until the permissions are known, nothing is offered and nothing is claimed. */
export const UNKNOWN = { whyReadOnly: () => "", canWriteIn: () => false, readable: null };

/** The access of an overview's user is valid until this changes. */
export const accessVersion = (cluster) =>
  JSON.stringify([cluster.auth, cluster.user, cluster.auth_revision, Boolean(standbyOf(cluster)), ownMember(cluster)?.is_learner]);

/**
 * Return the user's access.
 *
 * `whyReadOnly(key)` is null if the key can be edited, and `canWriteIn(scope)` is true if any key of a scope can.
 * `readable` has the permissions that allow reading, apart from those inside another.
 */
export async function accessOf(cluster) {
  const permissions = await permissionsOf(cluster);
  const lacks = (needed, key) => !permissions.some((one) => one.kind.includes(needed) && covers(one, key));
  const [readable, writable] = ["READ", "WRITE"].map((needed) => permissions.filter((one) => one.kind.includes(needed)));
  return {
    readable: readable.filter((one, at) => !readable.some((other, place) => contains(other, one) && (place < at || !contains(one, other)))),
    // Overlapping ranges share the start of one of them.
    canWriteIn: ({ start, end }) => !standbyOf(cluster) && [start, ...permissions.map(({ key }) => key)].some((key) =>
      covers({ key: start, end }, key) && [readable, writable].every((some) => some.some((one) => covers(one, key)))),
    whyReadOnly(key) {
      if (standbyOf(cluster)) return "Read-only: this cluster is a standby.";
      if (lacks("READ", key)) return `The user ${cluster.user} has no permission to read this key, which editing requires.`;
      return lacks("WRITE", key) ? `Read-only: the user ${cluster.user} has no permission to change this key.` : null;
    },
  };
}

async function permissionsOf(cluster) {
  if (!cluster.auth) return ALL_KEYS;
  const { roles = [] } = await call("auth/user/get", { name: cluster.user });
  if (roles.includes("root")) return ALL_KEYS;
  const replies = await Promise.all(roles.map((role) => call("auth/role/get", { role })));
  return replies.flatMap((reply) => reply.perm ?? []).map((one) => ({
    kind: one.permType ?? "READ",
    key: fromBase64(one.key),
    end: fromBase64(one.range_end),
  }));
}

function covers({ key: from, end }, key) {
  if (end.length === 0) return compare(from, key) === 0;
  return compare(from, key) <= 0 && isBefore(key, end);
}

function contains(outer, inner) {
  if (!covers(outer, inner.key)) return false;
  if (inner.end.length === 0 || isUnbounded(outer.end)) return true;
  return !isUnbounded(inner.end) && compare(inner.end, outer.end) <= 0;
}
