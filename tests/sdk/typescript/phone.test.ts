// The web provider with only the globals that React Native has: no crypto, document, localStorage or window events.
import assert from "node:assert/strict";
import { test } from "node:test";
import { createContext, runInContext } from "node:vm";
import { buildSync } from "esbuild";
import { Node, type Served, users } from "./harness.js";
import type { Shop } from "./page.js";

const [bundle] = buildSync({ entryPoints: [new URL("page.js", import.meta.url).pathname], bundle: true, write: false }).outputFiles;
const node = await Node.start("--role browser --client-flags=false --in production");

function launch(): Shop {
  // Its timers are numbers.
  const timer = (call: () => void, ms?: number): number => Number(setTimeout(call, ms).unref());
  const globals = { fetch, AbortController, TextEncoder, console, performance, setTimeout: timer, clearTimeout };
  return runInContext(`globalThis.window = globalThis; ${bundle.text}; shop`, createContext(globals));
}

test("a phone counts its users and their purchases, and keeps flags in the app's storage", async (t) => {
  const alive = setInterval(() => {}, 100);
  t.after(() => clearInterval(alive));
  const [flag, served, items]: [string, Served, Map<string, string>] = [await node.experiment("phone"), {}, new Map()];
  const storage = { getItem: items.get.bind(items), setItem: items.set.bind(items), removeItem: items.delete.bind(items) };
  const relay = await node.relay();
  const options = { url: relay.url, token: node.token, timeoutMs: 30_000, pollInterval: 0, storage };
  for (const targetingKey of users(flag, 8)) {
    const app = launch();
    assert(await app.open(options, { targetingKey }));
    served[targetingKey] = app.read(flag);
    app.buy();
    assert(await app.flush());
  }
  await node.expectCounts(flag, served);
  relay.set("down");
  const offline = launch();
  assert(await offline.open(options, { targetingKey: `${flag}-7` }));
  assert.equal(offline.read(flag), served[`${flag}-7`]);
});
