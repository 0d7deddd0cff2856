// Results as people read them, and a mixed one wherever someone can ship it.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION } from "./node.js";
import { resultOf, runAll, runTest } from "./readings.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);

await runAll(node);
const HARMS = [/Mixed result/, /refund[^;]* \+400%/, /purchase-revenue[^;]* -60\.0%/];

test("a result has one headline, then one table with one number in each cell", async () => {
  await tab.go("experiments/offer-test");
  await tab.seeAtOnce(/purchase is up 60.0%, but refund is up 400% and purchase-revenue is down 60.0%/);
  const table = tab.page.getByRole("table").first();
  for (const name of [/^purchase primary, higher is better 10.00% 16.00% \+60.0% Better$/, /^refund .*Worse$/, /^purchase-revenue .*Worse$/])
    assert.equal(await table.getByRole("row", { name }).count(), 1, `${name}`);
  assert.match(await table.locator(".axis").innerText(), /-100%\s+-50%\s+0\s+\+50%\s+≥ \+100%/);
  assert.doesNotMatch(await tab.page.innerText("main"), /Share of traffic|Chance of being best|p-value/);
  await tab.check();

  await tab.expand("Show counts");
  assert.match(await table.innerText(), /200 of 2,000 users[^]*p-value/);
  await tab.see((await resultOf(node, "offer")).headline);
});

test("a result can be downloaded, and keeps its conclusion", async () => {
  await tab.go("experiments/reviews-test");
  await tab.seeAtOnce(/Plan for \+5\d\.\d%/);
  const download = tab.page.waitForEvent("download");
  await tab.page.getByRole("link", { name: "Download CSV" }).first().click();
  const sheet = readFileSync(await (await download).path(), "utf8");
  assert.match(sheet, /"purchase","primary","higher is better","on",\d+,\d+,0\.16,.*"better"/);

  await tab.confirm("Write a conclusion", { "What we learned": "<b>Stars</b> sell" });
  await tab.see("Conclusion saved");
  assert.match(await tab.page.innerText("main"), /What we learned: <b>Stars<\/b> sell/);
  await tab.check();
});

test("an early result does not claim that all groups respond alike", async () => {
  await tab.go("experiments/gift-wrap-test");
  await tab.see("An early result does not say whether groups of users respond differently.");
});

test("exposures are not offered as a metric", async () => {
  await node.setFlag("untested", { type: "VALUE_TYPE_STRING", variants: { a: "A", b: "B" }, defaultVariant: "a", safeVariant: "a" });
  await tab.go("new/experiments?flag=untested");
  await tab.see("Metric to improve");
  assert.doesNotMatch(await tab.page.innerHTML("main"), /\(exposure\)/);
});

test("a breakdown can be limited to dates", async () => {
  await tab.go("experiments/reviews-test/explore?by=&from=2020-01-01&skip=2020-01-05");
  await tab.see("This question was chosen after the start");
  assert.match(await tab.page.innerText("main"), /from 2020-01-05.* until 2020-01-06.* are left out/i);
  await tab.check();
});

test("each reading says what to do, in the list too", async () => {
  for (const [flag, title, action] of [
    ["reviews", "on is better: purchase is up 60.0%", /^Ship/],
    ["gift-wrap", "Too early to tell", /Keep it running. The first recommendation is possible on \w+ \d+, \d{4}/],
    ["upsell", "These numbers cannot be trusted", /Do not decide/],
  ] as const) {
    await tab.go(`experiments/${flag}-test`);
    assert.equal(await tab.page.innerText(".verdict h2"), title);
    await tab.seeAtOnce(action);
  }
  await tab.go("experiments");
  const rows = [
    /^Offer test offer-test.*Mixed result.*refund is up 400%/,
    /^Reviews test reviews-test.*Better/,
    /^Gift wrap test gift-wrap-test.*Early/,
    /^Upsell test upsell-test.*Blocked/,
  ];
  for (const name of rows) assert.equal(await tab.page.getByRole("row", { name }).count(), 1, `${name}`);
});

test("among fifteen metrics, every harmed one shows without scrolling", async () => {
  const events = Array.from({ length: 14 }, (_, index) => `event-${index}`);
  const sent = (harmed: number) => Object.fromEntries(events.map((event, index) => [event, [index < 8 ? 60 : harmed, 1] as [number, number]]));
  const options = `--metric purchase --min-duration 0s ${events.map((event) => `--secondary ${event}`).join(" ")}`;
  const arms = (buyers: number, harmed: number): [number, any] => [400, { purchase: [buyers, 1], ...sent(harmed) }];
  await runTest(node, "many", options, { off: arms(60, 200), on: arms(200, 50) }, "MIXED");
  await tab.go("experiments/many-test");
  for (const event of events.slice(8)) await tab.seeAtOnce(new RegExp(`${event} is down 75.0%`));
});

test("the Ship dialog, the approver's page and the inbox name every harm", async () => {
  await tab.go("experiments/offer-test");
  await tab.press("Ship a variant");
  await tab.fill({ Variant: "on" });
  const dialog = await tab.page.getByRole("dialog", { name: "Ship a variant" }).innerText();
  node.run("change submit --id ship --request-approval --reason Orders -- experiment stop offer-test --ship on");
  await tab.go("changes/ship");
  const request = await tab.page.innerText("main");
  await tab.check();
  await tab.go("inbox");
  for (const text of [dialog, request, await tab.page.locator("article", { hasText: "Orders" }).innerText()]) for (const harm of HARMS) assert.match(text, harm);
  await tab.check();
});

test("a mixed result is in the inbox", async () => {
  await tab.go("inbox");
  await tab.see("many-test has a mixed result");
  assert.doesNotMatch(await tab.page.innerText("main"), /gift-wrap-test/);
});

test("a running experiment gets another metric, and its enrollment is closed", async () => {
  await tab.go("experiments/gift-wrap-test");
  await tab.confirm("Add metric", { Metric: "event-3" });
  await tab.see("Metric added");
  assert((await resultOf(node, "gift-wrap")).metrics.some((row: any) => row.metric.metric === "event-3"));
  await tab.confirm("Close enrollment");
  await tab.see("Enrollment closed");
  await tab.check();
  assert((await node.call("ExperimentService/GetExperiment", { name: `${PRODUCTION}/experiments/gift-wrap-test` })).enrollmentCloseTime);
  assert.equal(await tab.page.getByRole("button", { name: "Close enrollment" }).count(), 0);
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
