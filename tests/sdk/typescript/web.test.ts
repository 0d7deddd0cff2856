// The browser provider in Chromium, against a real node.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { after, describe, type TestContext, test } from "node:test";
import type { EvaluationContext } from "@openfeature/web-sdk";
import { buildSync } from "esbuild";
import type { WebOptions } from "featureops/web";
import { FeatureOpsProvider } from "featureops/node";
import { chromium } from "playwright-core";
import { FAILURES, Gateway } from "./gateway.js";
import { eventually, listen, Node, type Relay, type Served, unusedUrl, users, version } from "./harness.js";
import type { Shop } from "./page.js";

const [bundle] = buildSync({ entryPoints: [new URL("page.js", import.meta.url).pathname], bundle: true, write: false }).outputFiles;
const site = await listen(
  createServer((request, response) => response.end(request.url === "/page.js" ? bundle.text : '<!doctype html><script src="/page.js"></script>')),
);
const node = await Node.start("--role browser --client-flags=false --in production", `--cors-origin ${site}`);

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

  /** No poll comes during a test, so only a push can bring a change. */
  const pollInterval = 3_600_000;
  const hasHeartbeats = (relay: Relay, count = 1): Promise<void> => eventually(() => relay.received.split("event: status").length > count, true);

  test("hears of a trip, also through another node when its own freezes", async (t) => {
    const [first, second, relay] = [await node.launched("pushed"), await node.launched("pushed-later"), await node.relay()];
    const { call, visit, status } = await device(t, { url: [relay.url, node.url], pollInterval });
    await visit({ targetingKey: "ida" });
    await hasHeartbeats(relay, 2);
    await node.cli(`trip ${first} --reason test`);
    await eventually(() => call("read", first), "a");
    relay.set("hung");
    await node.cli(`trip ${second} --reason test`);
    await eventually(async () => [await call("read", second), await status()], ["a", "READY"]);
    const { changed } = await call("state");
    assert(changed.includes(first) && changed.includes(second), changed.join());
  });

  test("leaves a stale node, and is stale while there is no other", async (t) => {
    const [flag, edge, other] = [await node.launched("cut-off"), await node.edge(`--cors-origin ${site}`), await node.relay("down")];
    const { call, visit, status } = await device(t, { url: [edge.url, other.url], pollInterval });
    await visit({ targetingKey: "jon" });
    edge.upstream.set("down");
    await eventually(status, "STALE");
    await node.cli(`trip ${flag} --reason test`);
    assert.equal(await call("read", flag), "b");
    other.set("up");
    await eventually(async () => [await call("read", flag), await status()], ["a", "READY"]);
    assert(!(await call("state")).events.includes("Error"));
  });

  test("serves the safe variant beyond a flag's limit, and not while it hears a node", async (t) => {
    const [flag, plain, relay] = [await node.launched("limited", "--stale-after 5s"), await node.launched("unlimited"), await node.relay()];
    const { call, visit } = await device(t, { url: relay.url, pollInterval });
    await visit({ targetingKey: "kai" });
    await hasHeartbeats(relay, 5);
    assert.equal(await call("read", flag), "b");
    assert.equal(relay.sent.split("GET /ofrep/v1/events").length - 1, 1, "the stream was opened again");
    relay.set("down");
    await eventually(() => call("details", [flag, plain]), { [flag]: ["a", "STALE"], [plain]: ["b", "STALE"] });
    assert((await call("state")).changed.includes(flag));
    relay.set("up");
    await eventually(() => call("read", flag), "b");
  });

  test("gives up its stream while hidden, and polls where the stream is refused", async (t) => {
    const [flag, relay] = [await node.launched("hidden"), await node.relay()];
    const [tab, refused] = [await device(t, { url: relay.url, pollInterval }), await device(t, { pollInterval: 200 })];
    const hide = (value: boolean): Promise<unknown> =>
      tab.page.evaluate(`Object.defineProperty(document, "hidden", { value: ${value}, configurable: true }); document.dispatchEvent(new Event("visibilitychange"))`);
    await tab.page.addInitScript("globalThis.streams = []; EventSource = class extends EventSource { constructor(url) { super(url); streams.push(this); } }");
    const open = (): Promise<number> => tab.page.evaluate("streams.filter((stream) => stream.readyState !== 2).length");
    await refused.page.route("**/ofrep/v1/events*", (route) => route.fulfill({ status: 403 }));
    for (const one of [tab, refused]) await one.visit({ targetingKey: "lea" });
    await eventually(open, 1);
    await hide(true);
    await node.cli(`trip ${flag} --reason test`);
    await eventually(async () => [await refused.call("read", flag), await refused.status()], ["a", "READY"]);
    assert.equal(await open(), 0);
    await hide(false);
    await eventually(async () => [await tab.call("read", flag), await open()], ["a", 1]);
  });

  test("shares one stream among nine visible pages, and hands it on", async (t) => {
    const [first, second] = [await node.launched("many-pages"), await node.launched("many-pages-later")];
    const profile = await browser.newContext();
    t.after(() => profile.close());
    await profile.addInitScript("globalThis.streams = []; EventSource = class extends EventSource { constructor(url) { super(url); streams.push(this); } }");
    const ofAll = <T>(script: string): Promise<T[]> => Promise.all(profile.pages().map((page) => page.evaluate<T>(script)));
    const streams = (): Promise<number[]> => ofAll("streams.filter((stream) => stream.readyState !== 2).length");
    const openStreams = async (): Promise<number> => (await streams()).reduce((sum, count) => sum + count);
    const options = JSON.stringify({ url: node.url, token: node.token, timeoutMs: 30_000, pollInterval });
    for (let number = 0; number < 9; number++) {
      const page = await profile.newPage();
      await page.goto(site, { timeout: 90_000 });
      assert.equal(await page.evaluate(`shop.open(${options}, { targetingKey: "page-${number}" })`), true);
    }

    await eventually(openStreams, 1);
    await node.cli(`trip ${first} --reason test`);
    await eventually(() => ofAll(`shop.read("${first}")`), Array(9).fill("a"));
    await profile.pages().at((await streams()).indexOf(1))?.close();
    await node.cli(`trip ${second} --reason test`);
    await eventually(async () => [await ofAll(`shop.read("${second}")`), await openStreams()], [Array(8).fill("a"), 1]);
  });

  test("takes no gateway's failure for an answer, loses no event, and names the cause", async (t) => {
    const flag = await node.experiment("gateway");
    const served: Served = {};
    const gateway = await Gateway.start(node.url);
    const { call, visit, status } = await device(t, { url: gateway.url, pollInterval: 200 });
    for (const [failure, cause] of FAILURES) {
      const targetingKey = `behind-${failure}`;
      await visit({ targetingKey });
      gateway.fail(failure);
      served[targetingKey] = await call("read", flag);
      await call("buy");
      await eventually(async () => (await call("state")).warnings.some((warning) => /cannot report/.test(warning) && cause.test(warning)), true);
      if (failure !== "hang" && failure !== "cut") await eventually(async () => (await status()) !== "READY", true);
      assert.equal(await call("read", flag), served[targetingKey]);
      gateway.fail(undefined);
      assert(await call("flush"), failure);
      assert.doesNotMatch((await call("state")).warnings.join(), /dropped|refuses/);
    }
    await node.expectCounts(flag, served);

    gateway.fail("403");
    assert.equal(await visit({ targetingKey: "behind-cut" }), true, "stored flags are served");
    assert.deepEqual([...gateway.agents], [`featureops-web/${version} mode/remote app/${encodeURIComponent(new URL(site).host)}`]);
  });

  test("enrolls nobody by an answer that could not check a rule, stores none, and asks again", async (t) => {
    const [flag, { page, call, visit }] = [await node.experiment("unchecked"), await device(t, { pollInterval: 0 })];
    let isStoreDown = true;
    await page.route("**/evaluate/flags", async (route) => {
      if (!isStoreDown) return route.continue();
      const response = await route.fetch();
      const json = await response.json();
      const { metadata } = json.flags.find(({ key }: { key: string }) => key === flag);
      metadata.featureopsFeatureStore = "UNAVAILABLE";
      delete metadata.featureopsReceipt;
      return route.fulfill({ response, json, headers: { ...response.headers(), etag: '"unchecked"' } });
    });
    const isStored = (): Promise<boolean> => page.evaluate(`Object.values(localStorage).some((item) => item.includes('"key":"${flag}"'))`);
    await visit({ targetingKey: "excluded" });
    await call("read", flag);
    assert.deepEqual([await call("flush"), await isStored()], [true, false]);
    await call("become", { targetingKey: "checked" });
    isStoreDown = false;
    await eventually(isStored, true);
    await node.expectCounts(flag, { checked: await call("read", flag) }, 0);
  });

  test("fails its start for a refused token or an unknown environment, and takes a path only on a page", async (t) => {
    const proxied = await device(t, { url: "/flags/", pollInterval: 0 });
    await proxied.page.route(`${site}/flags/ofrep/v1/evaluate/flags`, (route) => route.fulfill({ json: { flags: [] } }));
    assert.equal(await proxied.visit({ targetingKey: "max" }), true);
    assert.throws(() => new FeatureOpsProvider({ url: "/flags" }), /a path works only on a web page/);

    const everywhere = await node.createToken("everywhere --role evaluate");
    for (const [options, reason] of [[{ token: "wrong" }, /401/], [{ token: everywhere, environment: "prod" }, /prod/]] as const) {
      const { call, visit, status } = await device(t, options);
      assert.deepEqual([await visit({ targetingKey: "max" }), await status()], [false, "ERROR"]);
      assert.match((await call("state")).warnings.join(), reason);
    }
  });

  test("reports a read of the wrong type, and no exposure for it", async (t) => {
    const [flag, relay] = [await node.experiment("mistyped"), await node.relay()];
    const { call, visit } = await device(t, { url: relay.url });
    await visit({ targetingKey: "ned" });
    assert.equal(await call("readBoolean", flag), "TYPE_MISMATCH");
    await call("become", { targetingKey: "ola" });
    await node.expectCounts(flag, { ola: await call("read", flag) }, 0);
    assert.match(relay.sent, /"noExposure":true,"wrongType":true/);
  });

  test("gives a server the visitor's id in a cookie, for the first paint after a sign-in", async (t) => {
    const [flag, { page, call, visit }, plain] = [await node.experiment("cookie"), await device(t, { visitorCookie: true }), await device(t)];
    await node.cli(`flag set ${flag} --update --client`);
    const server = new FeatureOpsProvider({ url: node.url, token: node.token, timeoutMs: 30_000 });
    t.after(() => server.onClose());
    const served: Served = {};
    await visit({});
    for (const visitor of users("a visitor; é", 8)) {
      await call("become", { targetingKey: visitor, anonymous: true });
      served[visitor] = await call("read", flag);
      const [{ name, value, path, sameSite }] = await page.context().cookies();
      assert.deepEqual([name, value, path, sameSite], ["featureops_visitor", encodeURIComponent(visitor), "/", "Lax"]);
      await node.expectCounts(flag, served, 0);
      const user = { targetingKey: `member of ${visitor}`, anonymousId: decodeURIComponent(value) };
      await eventually(async () => (await server.bootstrap(user)).flags?.find(({ key }) => key === flag)?.value, served[visitor]);
      await call("become", user);
    }
    // The server also hands the id to the next person on this device, who does not take it.
    const request = page.waitForRequest((one) => one.postData()?.includes("next person") ?? false);
    await call("become", { targetingKey: "next person", anonymousId: Object.keys(served)[7] });
    assert.deepEqual([(await request).postDataJSON().context, await page.context().cookies()], [{ targetingKey: "next person" }, []]);
    await plain.visit({ targetingKey: "no consent", anonymous: true });
    assert.deepEqual(await plain.page.context().cookies(), []);
  });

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

  test("keeps events for the next page in an outage, counts them once, and reports those that expire", async (t) => {
    const [flag, relay] = [await node.experiment("next-page"), await node.relay()];
    const { page, call, visit } = await device(t, { url: relay.url, pollInterval: 200 });
    const savedBatches = (): Promise<number> => page.evaluate("Object.keys(localStorage).filter((key) => key.includes(':events:')).length");
    await visit({ targetingKey: "pia" });
    relay.set("down");
    const variant = await call("read", flag);
    for (let pages = 0; pages < 2; pages++) await call("buy").then(() => visit({ targetingKey: "pia" }));
    const savedItems = await page.evaluate("JSON.stringify(localStorage)");
    relay.set("up");
    assert(await call("flush"));
    assert.equal(await savedBatches(), 0);

    // Another tab sends the same batches.
    await page.evaluate(`Object.assign(localStorage, ${savedItems})`);
    await visit({ targetingKey: "pia" });
    assert(await call("flush"));
    assert.match(relay.received, /"duplicate":true/);
    await node.expectCounts(flag, { pia: variant }, 2);

    await page.evaluate(`Object.assign(localStorage, ${savedItems})`);
    await page.addInitScript("const now = Date.now; Date.now = () => now() + 3_700_000");
    await visit({ targetingKey: "pia" });
    assert.deepEqual([await call("flush"), await savedBatches()], [false, 0]);
    assert.match((await call("state")).warnings.join(), /dropped events: \d from an earlier page/);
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
