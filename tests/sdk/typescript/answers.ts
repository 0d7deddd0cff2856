// Reads flags and contexts as JSON, and prints what the providers for Node.js and browsers answer through each URL.
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { type EvaluationContext, OpenFeature } from "@openfeature/server-sdk";
import { buildSync } from "esbuild";
import { FeatureOpsProvider } from "featureops/node";
import { chromium } from "playwright-core";

type Job = { urls: Record<string, string>; token: string; browser: string; environment: string; port: number; flags: string[]; contexts: EvaluationContext[] };

const { urls, token, browser: browserToken, environment, port, flags, contexts } = (await json(process.stdin)) as Job;
const answers: Record<string, unknown[]> = {};

for (const [place, url] of Object.entries(urls)) {
  for (const inProcess of [false, true]) {
    await OpenFeature.setProviderAndWait(new FeatureOpsProvider({ url, token, environment, inProcess, timeoutMs: 30_000 }));
    const found: unknown[] = (answers[`Node.js on ${place}, in process: ${inProcess}`] = []);
    for (const context of contexts) {
      const details = await Promise.all(flags.map((flag) => OpenFeature.getClient().getStringDetails(flag, "", context)));
      found.push(Object.fromEntries(details.map(({ flagKey, variant, reason }) => [flagKey, [variant ?? null, reason]])));
    }
  }
}
await OpenFeature.close();

const [bundle] = buildSync({ entryPoints: [new URL("page.js", import.meta.url).pathname], bundle: true, write: false }).outputFiles;
const site = createServer((request, response) => response.end(request.url === "/page.js" ? bundle.text : '<!doctype html><script src="/page.js"></script>'));
await once(site.listen(port, "127.0.0.1").unref(), "listening");
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, chromiumSandbox: process.getuid?.() !== 0 });
for (const [place, url] of Object.entries(urls)) {
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${port}`);
  await page.evaluate(`shop.open(${JSON.stringify({ url, token: browserToken, environment, timeoutMs: 30_000 })}, {})`);
  const found: unknown[] = (answers[`Chromium on ${place}`] = []);
  for (const context of contexts) {
    found.push(await page.evaluate(`shop.become(${JSON.stringify(context)}).then(() => shop.details(${JSON.stringify(flags)}))`));
  }
  await page.close();
}
await browser.close();
console.log(JSON.stringify(answers));
