// The deadlines of a trip with default options. They need a machine that is not overloaded, so only the full check names this file.
import assert from "node:assert/strict";
import { test } from "node:test";
import { applications, variants } from "./application.js";
import { eventually, Node, users } from "./harness.js";

const node = await Node.start("--role evaluate --role track");
const { connected } = applications(node);

for (const inProcess of [false, true]) {
  for (const [trouble, withinMs] of [["healthy", 2_000], ["frozen", 10_000], ["stale", 10_000]] as const) {
    test(`a trip arrives within ${withinMs} ms when the first node is ${trouble} (${inProcess ? "in process" : "remote"})`, async (t) => {
      const [flag, relay] = [await node.experiment(`${trouble}-${inProcess}`), await node.relay()];
      const edge = trouble === "stale" ? await node.edge() : undefined;
      const { serve } = await connected(t, { url: [(edge ?? relay).url, node.url], inProcess, timeoutMs: undefined });
      assert.deepEqual(variants(await serve(flag, users(flag))), ["a", "b"]);
      if (trouble === "frozen") relay.set("hung");
      edge?.upstream.set("down");
      await node.cli(`trip ${flag} --reason test`);
      const start = performance.now();
      await eventually(async () => variants(await serve(flag, users(flag))), ["a"]);
      const ms = Math.round(performance.now() - start);
      t.diagnostic(`${ms} ms`);
      assert(ms < withinMs, `${ms} ms`);
    });
  }
}
