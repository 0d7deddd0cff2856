// The browser provider in Chromium, against a real node.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { after, describe, type TestContext, test } from "node:test";
import type { EvaluationContext } from "@openfeature/web-sdk";
import { buildSync } from "esbuild";
import type { WebOptions } from "featureops/web";
import { chromium } from "playwright-core";
import { eventually, listen, Node, type Served, unusedUrl, users } from "./harness.js";
import type { Shop } from "./page.js";

const [bundle] = buildSync({ entryPoints: [new URL("page.js", import.meta.url).pathname], bundle: true, write: false }).outputFiles;
const site = await listen(
  createServer((request, response) => response.end(request.url === "/page.js" ? bundle.text : '<!doctype html><script src="/page.js"></script>')),
);
const node = await Node.start("--role browser --in production", `--cors-origin ${site}`);

describe("the browser provider", { concurrency: 3 }, async () => {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, chromiumSandbox: process.getuid?.() !== 0 });
  after(() => browser.close());

  /** A browser with its own storage. */
  async function device(t: TestContext, options: Partial<WebOptions> = {}) {
    const page = await browser.newPage();
    t.after(() => page.close());
    function call<K extends keyof Shop>(name: K, ...values: Parameters<Shop[K]>): Promise<Awaited<ReturnType<Shop[K]>>> {
      return page.evaluate(`shop.${name}(...${JSON.stringify(values)})`);
    }
    async function visit(context: EvaluationContext): Promise<boolean> {
      await page.goto(site, { timeout: 90_000 });
      return call("open", { url: node.url, token: node.token, timeoutMs: 30_000, ...options }, context);
    }
    const status = async (): Promise<string> => (await call("state")).status;
    return { page, call, visit, status };
  }

  test("counts a purchase after sign-in for the visitor's variant", async (t) => {
    const [flag, { call, visit }] = [await node.experiment("sign-in"), await device(t)];
    const served: Served = {};
    await visit({});
    for (const [number, visitor] of users(flag, 12).entries()) {
      const [user, isByHand] = [{ targetingKey: `member-${number}` }, number % 3 === 2];
      await call("become", isByHand ? { targetingKey: visitor } : { targetingKey: visitor, anonymous: true });
      served[visitor] = await call("read", flag);
      // Some sign in on another page, which takes long enough for the exposure to leave.
      if (number % 6 === 0) await call("flush").then(() => visit(user));
      else await call("become", isByHand ? { ...user, anonymousId: visitor } : user);
      if (number % 2 === 0) assert.equal(await call("read", flag), served[visitor]);
      await call("buy");
    }
    await node.expectCounts(flag, served);
  });

  test("keeps the variant when a node finds the visitor's exposure late", async (t) => {
    const [flag, { page, call, visit }] = [await node.experiment("lookup"), await device(t)];
    let isLate = false;
    // Without the link, the node answers as it does before it knows the visitor.
    await page.route("**/evaluate/flags", (route) => {
      const { anonymousId, ...context } = route.request().postDataJSON().context;
      const postData = isLate && anonymousId ? { context } : undefined;
      if (postData) isLate = false;
      return route.continue({ postData });
    });
    await visit({});
    for (const [number, visitor] of users(flag, 12).entries()) {
      await call("become", { targetingKey: visitor, anonymous: true });
      const [variant, user] = [await call("read", flag), { targetingKey: `late-${number}` }];
      isLate = true;
      await (number % 2 ? call("become", user) : call("flush").then(() => visit(user)));
      assert.equal(await call("read", flag), variant);
    }
  });

  test("does not link two people who share a device", async (t) => {
    const [flag, { call, visit }] = [await node.experiment("shared"), await device(t)];
    const served: Served = {};
    async function buyAs(targetingKey: string): Promise<string> {
      await call("become", { targetingKey });
      return call("read", flag).finally(() => call("buy"));
    }
    await visit({ targetingKey: "kiosk", anonymous: true });
    served.ada = await call("read", flag);
    assert.equal(await buyAs("ada"), served.ada);
    // Sign-out returns to the same visitor id, then there is no sign-out at all, and then the id is renewed.
    await call("become", { targetingKey: "kiosk", anonymous: true });
    served.ben = await buyAs("ben");
    served.cleo = await buyAs("cleo");
    assert.match((await call("state")).warnings.join(), /changed without a link/);
    await call("become", { targetingKey: "kiosk-renewed", anonymous: true });
    served.dev = await call("read", flag);
    assert.equal(await buyAs("dev"), served.dev);
    await node.expectCounts(flag, served);
  });

  test("recovers after a first load while offline, and then polls", async (t) => {
    const [flag, relay] = [await node.experiment("first-load"), await node.relay("down")];
    const { call, visit, status } = await device(t, { url: relay.url, pollInterval: 200 });
    assert.equal(await visit({ targetingKey: "first-load-0" }), false);
    assert.deepEqual([await call("read", flag), await status()], ["fallback", "ERROR"]);
    relay.set("up");
    await eventually(status, "READY");
    await node.expectCounts(flag, { one: await call("read", flag) }, 0);
    await node.cli("flag set added --type string --variant new=new --default new");
    await eventually(() => call("read", "added"), "new");
    await call("restart");
    await node.cli("flag set added-later --type string --variant new=new --default new");
    await eventually(() => call("read", "added-later"), "new");
  });

  test("serves last known values in an outage, and only to their user", async (t) => {
    const [flag, relay] = [await node.experiment("outage"), await node.relay()];
    const { call, visit, status } = await device(t, { url: relay.url, pollInterval: 200 });
    await visit({ targetingKey: "eve" });
    const variant = await call("read", flag);
    assert(await call("flush"));
    relay.set("down");
    await eventually(async () => (await call("state")).events.slice(0, 2), ["Ready", "Stale"]);
    assert.equal(await call("read", flag), variant);
    assert.equal(await visit({ targetingKey: "eve" }), true);
    await eventually(async () => (await call("state")).events.includes("Stale"), true);
    assert.equal(await call("read", flag), variant);
    await call("buy");
    await call("become", { targetingKey: "finn" });
    assert.deepEqual([await call("read", flag), await status()], ["fallback", "ERROR"]);
    relay.set("up");
    await eventually(status, "READY");
    await node.expectCounts(flag, { eve: variant });
  });

  test("starts from a returning user's stored flags while the node hangs, and then refreshes", async (t) => {
    const relay = await node.relay();
    await node.cli("flag set returning --type string --variant old=old --variant new=new --default old");
    const { call, visit } = await device(t, { url: relay.url, startFromCache: true, pollInterval: 200, timeoutMs: 3_000 });
    await visit({ targetingKey: "gus" });
    await node.cli("flag set returning --update --default new");
    await eventually(() => call("read", "returning"), "new");
    relay.set("hung");
    await node.cli("flag set returning --update --default old");
    assert.equal(await visit({ targetingKey: "gus" }), true);
    assert.deepEqual(await call("details", ["returning"]), { returning: ["new", "STATIC"] });
    relay.set("up");
    await eventually(() => call("read", "returning"), "old");
    relay.set("down");
    assert.equal(await visit({ targetingKey: "hal" }), false);
  });

  test("fails over with numeric keys, and reports only the flags that were read, as the page closes", async (t) => {
    const [flag, unread, served]: [string, string, Served] = [await node.experiment("leaving"), await node.experiment("unread"), {}];
    const { page, call, visit } = await device(t, { url: [await unusedUrl(), node.url] });
    for (const key of [0, 7, 8, 9]) {
      await visit({ targetingKey: key as unknown as string });
      served[key] = await call("read", flag);
      await call("buy");
    }
    await page.goto("about:blank");
    await node.expectCounts(flag, served);
    await node.expectCounts(unread, {});
  });
});
