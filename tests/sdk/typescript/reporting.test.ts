// What the Node.js provider reports about reads and outcomes.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { describe, test } from "node:test";
import { FeatureOpsProvider } from "featureops/node";
import { applications, variants } from "./application.js";
import { eventually, listen, Node, users } from "./harness.js";

const node = await Node.start("--role evaluate --role track");
const { connect, connected } = applications(node);

describe("the Node.js provider's reports", { concurrency: 3 }, () => {
  test("count an event with an id once", async (t) => {
    const [flag, relay, warnings] = [await node.experiment("ids"), await node.relay(), [] as string[]];
    const { provider, client, serve } = await connected(t, { url: relay.url, onWarning: (message) => warnings.push(message) });
    const served = await serve(flag, ["ida"]);
    for (const featureopsEventId of ["order-1", "order-1", 7, "7", 2n ** 70n, 2n ** 70n + 1n, 1.5]) {
      client.track("orders", { targetingKey: "ida" }, { featureopsEventId: featureopsEventId as string });
    }
    assert(await provider.flush());
    await node.expectCounts(flag, served, 5);
    assert(!relay.sent.includes("featureopsEventId"));
    assert.match(warnings.join(), /must be text or a whole number/);
  });

  test("count an event whose value is not finite as one without a value", async (t) => {
    const flag = await node.experiment("no-value");
    const { provider, client, serve } = await connected(t, { onWarning: () => {} });
    const served = await serve(flag, ["nan-buyer"]);
    for (const value of [null, NaN, -Infinity, "1e999", "NaN", "12 EUR"]) {
      client.track("orders", { targetingKey: "nan-buyer" }, { value: value as number });
    }
    await provider.flush();
    await node.expectCounts(flag, served, 5);
    assert.equal(provider.dropped, 1);
  });

  for (const inProcess of [false, true]) {
    const where = inProcess ? "in-process" : "remote";

    test(`enroll nobody who asks for the wrong type (${where})`, async (t) => {
      const [flag, relay] = [await node.experiment(`mistyped-${where}`), await node.relay()];
      const { provider, client, serve } = await connected(t, { url: relay.url, inProcess });
      for (const targetingKey of users("mistyped", 6)) {
        assert.equal((await client.getBooleanDetails(flag, false, { targetingKey })).errorCode, "TYPE_MISMATCH");
      }
      assert(await provider.flush());
      await node.expectCounts(flag, await serve(flag, users(flag, 3)), 0);
      assert.equal(relay.sent.includes('"wrongType":true'), inProcess);
    });

    test(`tell a rollout who got which variant (${where})`, async (t) => {
      type Check = { events?: number; userEvidence?: { controlUsers?: string } };
      const flag = await node.launched(`measured-${where}`);
      await node.cli(`flag set ${flag} --update --safe b`);
      await node.cli(`rollout start ${flag} --variant a --guardrail orders --stages 50,100`);

      const { provider, serve } = await connected(t, { inProcess });
      const served = Object.values(await serve(flag, users(flag, 300)));
      assert(await provider.flush());

      const counted = async (): Promise<number[]> => {
        const { status } = await node.cli<{ status: { guard?: { gate?: Check[] } } }>(`rollout status ${flag}`);
        const check = status.guard?.gate?.find(({ userEvidence }) => userEvidence);
        return [Number(check?.events), Number(check?.userEvidence?.controlUsers)];
      };
      await eventually(counted, ["a", "b"].map((variant) => served.filter((own) => own === variant).length));
    });

test(`serve a list, and compare versions of four parts (${where})`, async (t) => {
      await node.cli(`flag set sizes-${where} --type object --variant few=[1] --variant many=[1,"two"] --default few --rule app>="2.10.0.3"->many`);
      const { client } = await connected(t, { inProcess });
      const sizes = (app: string): Promise<unknown> => client.getObjectValue(`sizes-${where}`, [], { app });
      assert.deepEqual([await sizes("2.10.0.12"), await sizes("2.10.0.2")], [[1, "two"], [1]]);
    });
  }

  test("count plain reads in an outage, so that they displace no exposure", async (t) => {
    const [plain, flag, relay] = [await node.launched("plain", '--rule plan="team"->a'), await node.experiment("after-plain"), await node.relay()];
    const { provider, serve } = await connected(t, { url: relay.url, inProcess: true, maxQueue: 30 });
    relay.set("down");
    assert.deepEqual(variants(await serve(plain, users(plain, 3_000))), ["b"]);
    const served = await serve(flag, users(flag, 30));
    relay.set("up");
    assert(await provider.flush());
    assert(relay.sent.split('"plain-').length < 1_000, "most reads kept their context");
    await node.expectCounts(flag, served, 0);
    await node.expectReads(plain, 3_000);
  });

  test("make a flush fail once after a drop", async (t) => {
    const [flag, relay] = [await node.experiment("overflow"), await node.relay()];
    const { provider, serve } = await connected(t, { url: relay.url, inProcess: true, maxQueue: 5, timeoutMs: 4_000 });
    relay.set("down");
    await serve(flag, users(flag));
    relay.set("up");
    assert(provider.dropped > 0);
    assert.deepEqual([await provider.flush(60_000), await provider.flush()], [false, true]);
  });

  test("warn with a proxy's status and message, and without its error page", async (t) => {
    const errorPage = "<html>\r\n<head><title>Error</title></head>\r\n</html>";
    const cases = [
      [502, errorPage, "HTTP 502); retrying"],
      [413, errorPage, "HTTP 413, from a gateway or proxy and not from featureops); retrying"],
      [503, '{"code": "unavailable", "message": "no leader"}', "HTTP 503 no leader); retrying"],
      [503, "no healthy\nupstream\n", "HTTP 503 no healthy upstream); retrying"],
      [503, "long ".repeat(100), "HTTP 503); retrying"],
    ] as const;
    for (const [status, body, ending] of cases) {
      const url = await listen(createServer((_request, response) => response.writeHead(status).end(body)));
      const warnings: string[] = [];
      const provider = new FeatureOpsProvider({ url, timeoutMs: 100, onWarning: (message) => warnings.push(message) });
      t.after(() => provider.onClose());
      provider.track("orders", { targetingKey: "ada" });
      await eventually(() => warnings.length > 0, true);
      assert(warnings[0].endsWith(ending), warnings[0]);
    }
  });

  test("go to the token's environment", async (t) => {
    await node.cli("metric set signups --kind count --environment staging");
    await node.launched("staged", "--environment staging");
    const token = await node.createToken("staging --role evaluate --role track --in staging");
    const { provider, client, serve } = await connected(t, { token, inProcess: true });
    assert.deepEqual(await serve("staged", ["ada"]), { ada: "b" });
    client.track("signups", { targetingKey: "ada" });
    assert.deepEqual([await provider.flush(), provider.dropped], [true, 0]);
    await node.expectReads("staged --environment staging", 1);
  });

  test("go on for a token that may only track", async (t) => {
    const [flag, evaluating] = [await node.experiment("track-only"), await connected(t)];
    const served = await evaluating.serve(flag, ["tim"]);
    const { provider, buy, ready } = connect(t, { token: await node.createToken("tracker --role track") });
    await ready.catch(() => {});
    buy(["tim"]);
    await eventually(() => provider.flush(), true);
    await node.expectCounts(flag, served);
  });
});

const [LOOP, maxQueue] = process.env.FEATUREOPS_LONG ? [40_000, undefined] : [4_000, 1_000];

test(`a loop of ${LOOP} evaluations in process loses no exposure, nor does a burst`, async (t) => {
  const [flag, burst] = [await node.experiment("mailing"), await node.experiment("burst")];
  const { provider, serve } = await connected(t, { inProcess: true, maxQueue });
  const served = await serve(flag, users(flag, LOOP));
  assert.deepEqual([await provider.flush(90_000), provider.dropped], [true, 0]);
  await node.expectCounts(flag, served, 0);
  const small = await connected(t, { inProcess: true, maxQueue: 100 });
  await node.expectCounts(burst, Object.assign({}, ...(await Promise.all(users(burst, 1_500).map((key) => small.serve(burst, [key]))))), 0);
});
