// The current user's permissions, used to hide unavailable actions. The server enforces them regardless.

import { call } from "./api.js";
import { compare, fromBase64 } from "./bytes.js";

const EVERYTHING = { mayWrite: () => true, readable: null };

/** Return `mayWrite(key)` and the readable ranges, which are null if every key is readable. */
export async function accessOf(cluster) {
  if (!cluster.auth) return EVERYTHING;
  const { roles = [] } = await call("auth/user/get", { name: cluster.user });
  if (roles.includes("root")) return EVERYTHING;
  const replies = await Promise.all(roles.map((role) => call("auth/role/get", { role })));
  const permissions = replies.flatMap((reply) => reply.perm ?? []).map((one) => ({
    kind: one.permType ?? "READ",
    key: fromBase64(one.key),
    end: fromBase64(one.range_end),
  }));
  return {
    mayWrite: (key) => permissions.some((one) => one.kind !== "READ" && covers(one, key)),
    readable: permissions.filter((one) => one.kind !== "WRITE"),
  };
}

function covers({ key: from, end }, key) {
  if (end.length === 0) return compare(from, key) === 0;
  const isOpen = end.length === 1 && end[0] === 0;
  return compare(from, key) <= 0 && (isOpen || compare(key, end) < 0);
}
