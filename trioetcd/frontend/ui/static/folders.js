// Presents the flat key space as folders separated by "/".

import { call, inspect } from "./api.js";
import { compare, fromBase64, fromName, isBefore, isUnbounded, nameOf, prefixEnd, toBase64, toBinary } from "./bytes.js";

const SLASH = 0x2f;
const BATCH_KEYS = 200;
const SEARCH_BATCH_KEYS = 5000;

/** The folder directly under `prefix` that contains `key`, or null. A leading slash is part of the folder's name. */
export function folderOf(key, prefix) {
  const at = key.indexOf(SLASH, Math.max(prefix.length, 1));
  return at < 0 ? null : key.subarray(0, at + 1);
}

/** The keys that start with `prefix`, limited to the range from `from` to `to` if any of them are in it. */
export function scopeOf(prefix, from, to) {
  const whole = { prefix, start: prefix.length ? prefix : Uint8Array.of(0), end: prefixEnd(prefix), isLimited: false };
  if (!to.length || !isBefore(from, to) || !isBefore(from, whole.end) || !isBefore(whole.start, to)) return whole;
  const start = compare(from, whole.start) > 0 ? from : whole.start;
  const end = isUnbounded(to) || !isBefore(to, whole.end) ? whole.end : to;
  return { prefix, start, end, isLimited: start !== whole.start || end !== whole.end };
}

/** The range of a request for the keys in a scope, beginning at `from`. */
export const rangeOf = ({ start, end }, from = start) => ({ key: toBase64(from), range_end: toBase64(end) });

/**
 * List up to `limit` keys and folders in a scope, all at one revision. `next` is the first key not listed, or null.
 *
 * Without a `revision`, it reads the current one.
 * A large folder is skipped, not read: its size is the difference between the key counts before and after it.
 */
export async function listFolder(scope, { limit, revision }, signal) {
  const read = (from) => call("kv/range", { ...rangeOf(scope, from), revision, limit: BATCH_KEYS, keys_only: true }, signal);
  let batch = await read(scope.start);
  revision ??= batch.header.revision;
  const rows = new Map(); // name -> { key, version } for a key, { key, size } for a folder
  const listing = { rows, total: Number(batch.count ?? 0), revision, next: null };
  for (;;) {
    let row;
    for (const kv of batch.kvs ?? []) {
      const key = fromBase64(kv.key);
      const folder = folderOf(key, scope.prefix);
      const name = nameOf(folder ?? key);
      if (!rows.has(name)) {
        if (rows.size === limit) return { ...listing, next: folder ?? key };
        rows.set(name, folder ? { key: folder, size: 0 } : { key, version: kv.version });
      }
      row = rows.get(name);
      if (folder) row.size += 1;
    }
    if (!batch.more) return listing;
    const unread = Number(batch.count) - batch.kvs.length;
    const next = row.size ? prefixEnd(row.key) : Uint8Array.from([...row.key, 0]);
    batch = isBefore(next, scope.end) ? await read(next) : {};
    if (row.size) row.size += unread - Number(batch.count ?? 0);
  }
}

const fold = (text) => text.toLowerCase().toUpperCase().normalize(); // lower case alone has two forms of sigma

/**
 * Return a test of whether a key contains `search`, either as text in any case or as bytes.
 *
 * A match may begin in `prefix`, as a pasted name does. It must end after it, or every key would match.
 */
export function matcher(search, prefix) {
  const tests = [(bytes) => fold(nameOf(bytes)), toBinary].map((convert) => {
    const wanted = convert(fromName(search));
    const from = convert(prefix).length - wanted.length + 1;
    return (key) => convert(key).includes(wanted, from) || (from === 1 && convert(key) === wanted);
  });
  return (key) => tests.some((test) => test(key));
}

/** Like `listFolder`, but list the matching keys at any depth. etcd cannot filter, so this reads the names of all keys. */
export async function searchFolder(scope, { search, limit, revision }, signal) {
  const [rows, matches] = [new Map(), matcher(search, scope.prefix)];
  for (let from = scope.start; ; ) {
    const batch = await call("kv/range", { ...rangeOf(scope, from), revision, limit: SEARCH_BATCH_KEYS, keys_only: true }, signal);
    revision ??= batch.header.revision;
    for (const kv of batch.kvs ?? []) {
      const key = fromBase64(kv.key);
      if (!matches(key)) continue;
      if (rows.size === limit) return { rows, revision, next: key };
      rows.set(nameOf(key), { key, version: kv.version });
    }
    if (!batch.more) return { rows, revision, next: null };
    from = Uint8Array.from([...fromBase64(batch.kvs.at(-1).key), 0]);
  }
}

/** Return the names of up to `limit` matching keys that have been deleted, and whose history has not been compacted. */
export async function searchDeleted(scope, { search, limit }, signal) {
  const [names, matches] = [[], matcher(search, scope.prefix)];
  for (let from = scope.start; from && names.length < limit; ) {
    const { deletions, next } = await inspect("deletions", rangeOf(scope, from), signal);
    names.push(...deletions.map(({ key }) => fromBase64(key)).filter((key) => !search || matches(key)).map(nameOf));
    from = next && fromBase64(next);
  }
  return names.slice(0, limit);
}
