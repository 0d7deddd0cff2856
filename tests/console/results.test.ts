// A mixed result, wherever someone can ship it.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);

await node.setFlag("offer", { defaultVariant: "off" });
node.run("experiment run offer --metric purchase --secondary refund:lower --secondary purchase:revenue --min-duration 0s");
const [exposures, outcomes]: object[][] = [[], []];
for (const [variant, buyers, value, refunds] of [
  ["off", 200, 40, 20],
  ["on", 320, 10, 100],
] as const) {
  for (let user = 0; user < 2_000; user++) {
    const unit = `${variant}-${user}`;
    exposures.push({ experiment: "offer-test", unit, variant });
    if (user < buyers) outcomes.push({ metric: "purchase", unit, value });
    if (user < refunds) outcomes.push({ metric: "refund", unit, value: 1 });
  }
}
await node.call("FactService/ReportExposures", { environment: PRODUCTION, exposures });
await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });
const read = async () =>
  (await node.call("ExperimentService/GetExperimentStatus", { name: `${PRODUCTION}/experiments/offer-test` })).result;
await until("a mixed result", async () => (await read()).reading === "MIXED");
const HARMS = [/Mixed result/, /refund[^;]* \+400%/, /purchase-revenue[^;]* -60\.0%/];

test("the page has the headline once, and every metric in one table above the charts", async () => {
  await tab.go("experiments/offer-test");
  const text = await tab.page.innerText("main");
  assert.equal(text.split((await read()).headline).length, 2, text);
  for (const harm of HARMS) assert.match(text, harm);
  const table = tab.page.getByRole("table").first();
  for (const name of [/^purchase .*10\.00% 200 of 2,000 users 16\.00% .*Better/, /^refund .*Worse/, /^purchase-revenue .*Worse/])
    assert.equal(await table.getByRole("row", { name }).count(), 1, `${name}`);
  assert.match(await table.locator(".axis").innerText(), /-100%\s+0\s+≥ \+100%/);
  const [above, below] = await Promise.all([table, tab.page.locator(".chart").first()].map((one) => one.boundingBox()));
  assert(above && below && above.y < below.y);
  await tab.check();
});

test("the Ship dialog and the approver's page name every harm", async () => {
  await tab.press("Ship a variant");
  const dialog = await tab.page.getByRole("dialog", { name: "Ship a variant" }).innerText();
  node.run("change submit --id ship --request-approval --reason Orders -- experiment stop offer-test --ship on");
  await tab.go("changes/ship");
  for (const text of [dialog, await tab.page.innerText("main")]) for (const harm of HARMS) assert.match(text, harm);
  await tab.check();
});

test("a metric keeps its cap at a percentile", async () => {
  await tab.go("new/metrics");
  await tab.fill({ Key: "spend", Type: "Value per user", Goal: "Higher is better", "Cap at a percentile": "99.9" });
  await tab.press("Create metric");
  await tab.go("metrics/spend");
  await tab.press("Save metric");
  await tab.see("Metric saved");
  assert.equal((await node.call("MetricService/GetMetric", { name: `${PRODUCTION}/metrics/spend` })).capQuantile, 0.999);
});
