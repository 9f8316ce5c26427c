// A user, other clients and an unreliable network act at random on `editor.js`. Run it as `node editor_model.js SEEDS`.
//
// The model keeps its own record of what the user has seen and typed. It reads an editor only as the page would display it.

import assert from "node:assert/strict";
import { Editor, versionOf } from "./editor.js";

const STEPS = 300;
const KEYS = ["a", "b"];
const VALUES = ['{"name": "web", "port": 80}', "a\r\nb\r\n\r\n", "a\n\r\n\nb\r\n", "", "é\tx", "\0\r\u0001", "one \u0001 control"];
const encode = (text) => Buffer.from(text).toString("base64");
const decode = (data = "") => Buffer.from(data, "base64").toString();
const textOf = (bytes) => Buffer.from(bytes).toString();
const counts = {};
const count = (name) => void (counts[name] = (counts[name] ?? 0) + 1);

class Store {
  revision = 1;
  events = []; // { name, revision, kv }, where kv is undefined for a deletion

  get(name) {
    return this.events.findLast((event) => event.name === name)?.kv;
  }

  put(name, value, lease) {
    const [old, revision] = [this.get(name), String(++this.revision)];
    const kv = { value: encode(value), lease, mod_revision: revision, create_revision: old?.create_revision ?? revision, version: String(Number(old?.version ?? 0) + 1) };
    this.events.push({ name, revision: this.revision, kv });
  }

  remove(name) {
    if (this.get(name)) this.events.push({ name, revision: ++this.revision });
  }

  range({ key, keys_only }) {
    const kv = this.get(decode(key));
    return { header: { revision: String(this.revision) }, kvs: kv && [keys_only ? { ...kv, value: undefined } : kv] };
  }
}

async function run(seed) {
  let state = seed;
  const random = (limit) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };
  const choose = (list) => list[random(list.length)];
  const store = new Store();
  const network = []; // deliveries, which happen in any order
  const tabs = new Map(); // name, or "" for the new key -> what the user knows about it
  let [tab, intent, watching] = [null, null, null];

  function transact({ compare: [guard], success, failure }, { allowed, value, mine }) {
    const name = decode(guard.key);
    const old = store.get(name);
    const revision = old?.mod_revision ?? "0";
    const succeeded = guard.mod_revision === revision;
    const responses = (succeeded ? success : failure).map(({ request_put: put, request_range: range }) => {
      if (range) return { response_range: store.range(range) };
      assert.ok(allowed.includes(revision), `a write replaced the unseen revision ${revision}`);
      if (put) assert.equal(decode(put.value), value, "a write changed bytes that were not edited");
      if (put) assert.equal(put.ignore_lease, Boolean(old), "a write dropped the lease");
      if (put) store.put(name, value, old?.lease);
      else store.remove(name);
      mine.push(put ? String(store.revision) : "0");
      return {};
    });
    count(succeeded ? "written" : "conflicts");
    return { header: { revision: String(store.revision) }, succeeded, responses };
  }

  const callFor = (own) => (method, request) => new Promise((resolve, reject) => {
    const [meant, isWrite, fate] = [intent, method === "kv/txn", random(8)];
    if (isWrite) Object.assign(own, { isPending: true, saved: null });
    const respond = (action) => network.push(() => {
      if (isWrite) own.isPending = false;
      action();
    });
    if (fate === 1 && isWrite) own.unconfirmed.add(meant.value);
    if (fate < 2) respond(() => reject(Object.assign(new Error("failed"), { isRefusal: fate === 0 })));
    if (fate === 0) return;
    network.push(() => { // a lost request can still be applied, even after its error was reported
      const reply = isWrite ? transact(request, meant) : store.range(request);
      if (fate === 1) return count("lost");
      respond(() => {
        own.heard = Math.max(own.heard, Number(reply.responses?.at(-1).response_range.kvs?.[0].mod_revision ?? reply.kvs?.[0].mod_revision ?? 0));
        if (reply.succeeded) {
          Object.assign(own, { seen: meant.mine, origin: meant.value ?? "", saved: { value: meant.value, revision: Number(reply.header.revision) } });
          if (meant.value === undefined && own.value === meant.draft) own.mayDrop = true;
        }
        resolve(reply);
      });
    });
  });

  /** Check a tab after any step, and note the version that its text area displays. */
  function check(own) {
    const { editor } = own;
    const [shown, latest] = [textOf(editor.draft.bytes), editor.latest];
    if (shown !== own.value) {
      assert.ok(own.value === own.origin || own.mayDrop || own.stored.has(own.value), "a draft was lost");
      assert.equal(shown, latest ? textOf(latest.bytes) : "", "the text area shows neither the draft nor the latest value");
      Object.assign(own, { value: shown, origin: shown });
    }
    own.mayDrop = false;
    if (latest !== undefined && !editor.isNew && shown === (latest ? textOf(latest.bytes) : "") && !editor.hasConflict) {
      own.seen = [...own.seen, String(latest?.revision ?? 0)];
      if (!own.isPending) Object.assign(own, { seen: own.seen.slice(-1), origin: shown });
    }
    // The user knows the value of their own save, even if its response was lost.
    if (latest && own.unconfirmed.has(textOf(latest.bytes))) own.seen.push(String(latest.revision));
    if (editor.status[1] === "Saved.") {
      count("saved");
      assert.ok(!own.isPending && own.saved?.value === own.value && own.heard <= own.saved.revision, '"Saved." is untrue');
    }
  }

  function open(name) {
    tab?.editor.close();
    for (const [key, own] of tabs) if (!own.editor.isUnfinished || (key === "" && !own.editor.isNew)) tabs.delete(key);
    tab = tabs.get(name) ?? { value: "", origin: "", seen: name ? [] : ["0"], heard: 0, stored: new Set(), unconfirmed: new Set() };
    tab.editor ??= new Editor(name || choose(KEYS), { call: callFor(tab), onChange() {}, isNew: !name });
    tabs.set(name, tab);
    const [own, watch] = [tab, (watching = {})];
    if (!name) return;
    own.editor.read().then(() => Object.assign(watch, { own, after: own.editor.latestAt }), (error) => own.editor.interrupt(error.message, false));
  }

  /** Insert or delete in the text area, where each line end is one character. */
  function type() {
    const { editor } = tab;
    if (!editor.canType) return;
    if (editor.draft.format === "hex") {
      editor.type(`${editor.text} 41`, editor.text.length + 3);
      tab.value += "A";
    } else {
      const characters = tab.value.match(/\r\n|[^]/g) ?? [];
      const at = random(characters.length + 1);
      const [typed, removed] = random(2) ? [choose(["x", "\n", " "]), 0] : ["", 1 + random(2)];
      editor.type(editor.text.slice(0, at) + typed + editor.text.slice(at + removed), at + typed.length);
      const candidates = (typed === "\n" ? ["\n", "\r\n"] : [typed]).map((one) => [...characters.slice(0, at), one, ...characters.slice(at + removed)].join(""));
      tab.value = textOf(editor.draft.bytes);
      assert.ok(candidates.includes(tab.value), "typing changed bytes that were not edited");
    }
    tab.stored.clear();
  }

  /** Decide from what is displayed, and click only after more has happened. */
  async function click(action, allowed, isDeletion = false) {
    for (let delay = random(4); delay > 0; delay--) await step(choose(world));
    intent = { allowed: allowed ?? tab.seen, value: isDeletion ? undefined : tab.value, draft: tab.value, mine: [] };
    tab.editor[action]();
  }

  const deliver = () => network.splice(random(network.length), 1)[0]?.();
  function notify() {
    const { own, after } = watching;
    const event = own && store.events.find(({ name, revision }) => name === own.editor.name && revision > after);
    if (!event) return;
    watching.after = event.revision;
    own.heard = Math.max(own.heard, event.revision);
    own.editor.observe(versionOf(event.kv), BigInt(event.revision));
  }
  const world = [
    deliver, deliver, deliver, deliver, notify, notify, notify,
    () => store.put(choose(KEYS), choose(VALUES), choose(["0", "7"])),
    () => KEYS.filter((name) => store.get(name)?.lease === "7" || !random(4)).forEach((name) => store.remove(name)),
  ];
  const user = [
    type, type, type,
    () => open(choose([...KEYS, ""])),
    () => click("save"),
    () => click("save"),
    () => tab.editor.hasConflict && click("overwrite", [String(tab.editor.theirs?.revision ?? 0)]),
    () => tab.editor.question?.action === "create" && click("confirm"),
    () => tab.editor.review(),
    () => tab.editor.select(choose(["text", "text", "hex", "json"])),
    () => tab.editor.rename(choose(KEYS)),
    () => {
      tab.editor.askToDelete();
      return tab.editor.question?.action === "delete" && click("confirm", tab.seen, true);
    },
    () => {
      if (random(3) || tab.isPending) return;
      tab.editor.discard();
      Object.assign(tab, { value: textOf(tab.editor.latest?.bytes ?? ""), origin: textOf(tab.editor.latest?.bytes ?? "") });
    },
  ];

  async function step(action) {
    await action();
    await new Promise(setImmediate);
    for (const own of tabs.values()) {
      // A draft that the store has held is not lost, even if another client then replaces it.
      if (store.events.some(({ name, kv }) => name === own.editor.name && kv && decode(kv.value) === own.value)) own.stored.add(own.value);
      check(own);
    }
  }

  open("a");
  for (let done = 0; done < STEPS; done++) await step(choose(random(2) ? user : world));
}

for (let seed = 1; seed <= Number(process.argv[2]); seed++) {
  await run(seed).catch((error) => {
    console.error(`seed ${seed}`);
    throw error;
  });
}
console.log(JSON.stringify(counts));
