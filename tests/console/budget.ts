// Measures each page's time and size with the shop's data, 500 more flags and 20 more experiments. Use a release build.
import { Node } from "./node.js";
import { runTest } from "./readings.js";
import { PAGES, populate } from "./shop.js";

const RUNS = 15;
const node = await new Node().start();
await populate(node);
await node.importFlags(Number(process.argv[2] ?? 500));
node.run("environment promote --from production --to staging");
for (let index = 0; index < 20; index++) {
  const arm: [number, { purchase: [number, number] }] = [500, { purchase: [50, 1] }];
  await runTest(node, `test-${index}`, "--metric purchase", { off: arm, on: arm }, "EARLY");
}

/** The median milliseconds, and the compressed kilobytes. */
async function measure(url: string): Promise<[number, number]> {
  const times = [];
  let bytes = 0;
  for (let run = 0; run < RUNS; run++) {
    const start = performance.now();
    const response = await fetch(url, { headers: { "accept-encoding": "gzip" } });
    const body = await response.arrayBuffer();
    times.push(performance.now() - start);
    bytes = Number(response.headers.get("content-length") ?? body.byteLength);
  }
  return [times.toSorted((one, other) => one - other)[RUNS >> 1], bytes / 1_000];
}

const assets = await Promise.all(["css", "js"].map((kind) => measure(`${node.url}/console/assets/console.${kind}`)));
const [baseline] = await measure(`${node.url}/console/sign-in`);
const rows = [];
for (const page of [...PAGES, "flags?sort=2", "flags/flag-001", "parts/waiting", "parts/jump?q=flag", "parts/lift/button-text"]) {
  const [ms, kilobytes] = await measure(`${node.url}/console/${page}`);
  const total = assets.reduce((sum, [, own]) => sum + own, kilobytes);
  rows.push({ page, ms: Math.round(ms), "times the sign-in page": Math.round(ms / baseline), "kB with assets": Math.round(total) });
}
console.table(rows.toSorted((one, other) => other.ms - one.ms).slice(0, 12));
console.log(`heaviest: ${Math.max(...rows.map((row) => row["kB with assets"]))} kB. Budgets: 100 ms and 150 kB.`);
await node.stop();
