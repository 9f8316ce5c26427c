// Presents the flat key space as folders separated by "/".

import { call } from "./api.js";
import { fromBase64, prefixEnd, showKey, toBase64 } from "./bytes.js";

const SLASH = 0x2f;
const BATCH_KEYS = 200;
const SEARCH_BATCH_KEYS = 5000;

/** The folder directly under `prefix` that contains `key`, or null. A leading slash is part of the folder's name. */
export function folderOf(key, prefix) {
  const at = key.indexOf(SLASH, Math.max(prefix.length, 1));
  return at < 0 ? null : key.subarray(0, at + 1);
}

/** The range of keys that start with `prefix`, beginning at `from`. */
export function rangeOf(prefix, from = prefix) {
  return { key: toBase64(from.length ? from : Uint8Array.of(0)), range_end: toBase64(prefixEnd(prefix)) };
}

/**
 * List up to `limit` keys and folders under `prefix`, all at one revision. `next` is the first key not listed, or null.
 *
 * A large folder is skipped, not read: its size is the difference between the key counts before and after it.
 */
export async function listFolder(prefix, limit, signal) {
  const read = (from, revision) => call("kv/range", { ...rangeOf(prefix, from), revision, limit: BATCH_KEYS, keys_only: true }, signal);
  let batch = await read(prefix);
  const rows = new Map(); // displayed name -> { key, version } for a key, { key, size } for a folder
  const listing = { rows, total: Number(batch.count ?? 0), revision: batch.header.revision, next: null };
  for (;;) {
    let row;
    for (const kv of batch.kvs ?? []) {
      const key = fromBase64(kv.key);
      const folder = folderOf(key, prefix);
      const name = showKey(folder ?? key);
      if (!rows.has(name)) {
        if (rows.size === limit) return { ...listing, next: folder ?? key };
        rows.set(name, folder ? { key: folder, size: 0 } : { key, version: kv.version });
      }
      row = rows.get(name);
      if (folder) row.size += 1;
    }
    if (!batch.more) return listing;
    const unread = Number(batch.count) - batch.kvs.length;
    batch = await read(row.size ? prefixEnd(row.key) : Uint8Array.from([...row.key, 0]), listing.revision);
    if (row.size) row.size += unread - Number(batch.count ?? 0);
  }
}

/** Whether the part of `key` after `prefix` contains `search` as it is displayed, ignoring case. */
export function matches(key, prefix, search) {
  return showKey(key.subarray(prefix.length)).toLowerCase().includes(search.toLowerCase());
}

/** Like `listFolder`, but list the matching keys at any depth. etcd cannot filter, so this reads the names of all keys. */
export async function searchFolder(prefix, search, limit, signal) {
  const rows = new Map();
  for (let from = prefix, revision; ; ) {
    const batch = await call("kv/range", { ...rangeOf(prefix, from), revision, limit: SEARCH_BATCH_KEYS, keys_only: true }, signal);
    revision ??= batch.header.revision;
    for (const kv of batch.kvs ?? []) {
      const key = fromBase64(kv.key);
      if (!matches(key, prefix, search)) continue;
      if (rows.size === limit) return { rows, revision, next: key };
      rows.set(showKey(key), { key, version: kv.version });
    }
    if (!batch.more) return { rows, revision, next: null };
    from = Uint8Array.from([...fromBase64(batch.kvs.at(-1).key), 0]);
  }
}
