// The current user's permissions, used to explain unavailable actions. The server enforces them regardless.

import { call, ownMember, standbyOf } from "./api.js";
import { compare, fromBase64, isBefore } from "./bytes.js";

const ALL_KEYS = [{ kind: "READWRITE", key: new Uint8Array(), end: Uint8Array.of(0) }];

/** Until the permissions are known, nothing is offered and nothing is claimed. */
export const UNKNOWN = { whyReadOnly: () => "", readable: null };

/** The access of an overview's user is valid until this changes. */
export const accessVersion = (cluster) =>
  JSON.stringify([cluster.auth, cluster.user, cluster.auth_revision, Boolean(standbyOf(cluster)), ownMember(cluster)?.is_learner]);

/** Return `whyReadOnly(key)`, which is null if the key can be edited, and the permissions that allow reading. */
export async function accessOf(cluster) {
  const permissions = await permissionsOf(cluster);
  const lacks = (needed, key) => !permissions.some((one) => one.kind.includes(needed) && covers(one, key));
  return {
    readable: permissions.filter((one) => one.kind !== "WRITE"),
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
