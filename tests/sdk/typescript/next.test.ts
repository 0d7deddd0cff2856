// The built Next.js example in Chromium: every user sees one variant from the first paint, and counts once.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { test } from "node:test";
import { chromium } from "playwright-core";
import { eventually, Node, type Served, unusedUrl, users } from "./harness.js";

const FLAG = "buy-label";
/** Notes each text that the button ever has. */
const OBSERVER = `globalThis.labels = new Set();
  new MutationObserver(() => { const text = document.querySelector("button")?.textContent; if (text) labels.add(text); })
    .observe(document, { subtree: true, childList: true, characterData: true });`;

test("a Next.js page does not flicker, and holds no backend flag", async (t) => {
  const site = await unusedUrl();
  const node = await Node.start("--role evaluate", `--cors-origin ${site}`);
  await node.experiment(FLAG);
  await node.cli(`flag set ${FLAG} --update --client`);
  await node.cli("flag create database-host --variant internal");
  const { secret } = await node.cli<{ secret: string }>("token create site --role browser --client-flags");
  const relay = await node.relay();
  const env = { ...process.env, FLAGS_URL: relay.url, FLAGS_TOKEN: node.token, FLAGS_BROWSER_TOKEN: secret, NEXT_TELEMETRY_DISABLED: "1" };
  const line = ["node_modules/next/dist/bin/next", "start", "--hostname", "127.0.0.1", "--port", new URL(site).port];
  const server = spawn(process.execPath, line, { cwd: new URL("../next", import.meta.url), env, stdio: "ignore" });
  t.after(() => server.kill());
  const html = (user: string): Promise<string> => fetch(site, { headers: { cookie: `user=${user}` } }).then((response) => response.text());
  await eventually(() => html("warm-up").then((text) => /<button[^>]*>[ab]</.test(text), String), true);

  // Requests at the same time must not see each other's flags.
  const visitors = users(FLAG, 12);
  const pages = await Promise.all(visitors.map(html));
  const served: Served = Object.fromEntries(pages.map((page, at) => [visitors[at], /<button[^>]*>(\w+)</.exec(page)?.[1] ?? ""]));
  assert.deepEqual(new Set(Object.values(served)), new Set(["a", "b"]));
  assert(pages.every((page) => !page.includes("database-host") && !page.includes(node.token)));
  await node.expectCounts(FLAG, {});

  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, chromiumSandbox: process.getuid?.() !== 0 });
  t.after(() => browser.close());
  for (const user of visitors) {
    const [page, errors] = [await browser.newPage(), [] as Error[]];
    page.on("pageerror", (error) => errors.push(error));
    await page.context().addCookies([{ name: "user", value: user, url: site }]);
    await page.addInitScript(OBSERVER);
    const exposure = page.waitForResponse("**/ReportActivity");
    await page.goto(site);
    const { evaluations } = (await exposure).request().postDataJSON();
    // React reads a flag more than once. The counts below show that this is one exposure.
    assert.deepEqual(new Set(evaluations.map((own: { variant: string }) => own.variant)), new Set([served[user]]));
    await Promise.all([page.waitForResponse("**/ReportActivity"), page.click("button")]);
    assert.deepEqual([await page.evaluate("[...labels]"), errors], [[served[user]], []]);
    await page.close();
  }
  await node.expectCounts(FLAG, served);
  relay.set("down");
  assert.match(await html("in-an-outage"), /<button[^>]*>Buy</);
});
