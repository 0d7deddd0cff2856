// Changes made in the browser, each confirmed by an evaluation.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);

test("create a flag, add a rule, explain it and revert it", async () => {
  await tab.page.goto(node.url);
  await tab.follow("Create flag");
  await tab.fill({ Key: "checkout" });
  await tab.press("Create flag");
  await tab.see("Flag created");

  await tab.press("+ Add rule");
  await tab.fill({ Attribute: "country", Values: "DE, AT" });
  await tab.press("Review changes");
  await tab.expand("All changed settings");
  await tab.see(/^\+.*country is one of "DE", "AT", serve on/);
  await tab.see("too few users have been sampled");
  await tab.check();
  assert.equal(await node.variant("checkout", { country: "AT" }), "off");
  await tab.press("Save changes");
  await tab.see("Changes saved");
  assert.equal(await node.variant("checkout", { country: "AT" }), "on");
  assert.equal(await node.variant("checkout", { country: "US" }), "off");

  await tab.follow("Test a user");
  await tab.fill({ Attributes: '{"country": "DE"}' });
  await tab.press("Explain");
  await tab.see("This user gets on");

  await tab.follow("History");
  await tab.confirm("Revert to version 1");
  await tab.see("Restored version 1");
  assert.equal(await node.variant("checkout", { country: "AT" }), "off");
});

test("a string is served as typed, and saving other settings leaves it alone", async () => {
  await tab.go("new/flags");
  await tab.fill({ Key: "size", Type: "String" });
  const variants = { small: "small", padded: "\n  two\nlines " };
  for (const [index, [name, value]] of Object.entries(variants).entries()) {
    await tab.page.getByLabel("Variant name").nth(index).fill(name);
    const field = tab.page.getByLabel("Variant value").nth(index);
    assert.equal(await field.inputValue(), "");
    await field.fill(value);
  }
  await tab.press("Create flag");
  await tab.see("Flag created");

  await tab.go("flags/size/settings");
  await tab.fill({ Owner: "growth" });
  await tab.press("Review changes");
  await tab.press("Save changes");
  await tab.see("Changes saved");
  const flag = await node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/size` });
  assert.deepEqual([flag.owner, flag.variants], ["growth", variants]);
});

test("a decision appears without a reload, and is approved and reverted", async () => {
  await node.setFlag("search");
  await tab.go("decisions");
  await tab.see(/^Live$/);
  await node.proposeRollback("search", "latency is up");
  await tab.follow("Roll back search");
  assert.equal(await node.variant("search"), "on");
  await tab.press("Approve");
  await tab.see("Decision approved");
  assert.equal(await node.variant("search"), "off");
  await tab.press("Revert");
  await tab.see("Decision reverted");
  assert.equal(await node.variant("search"), "on");
  await tab.check();
});

test("two editors both keep their rule, also without JavaScript", async () => {
  await node.setFlag("shared", { defaultVariant: "off" });
  const other = await Tab.open(browser, node.url, false);
  for (const [editor, plan] of [
    [tab, "pro"],
    [other, "team"],
  ] as const) {
    await editor.go("flags/shared");
    await editor.press("+ Add rule");
    await editor.fill({ Attribute: "plan", Values: plan });
    await editor.press("Review changes");
  }
  await tab.press("Save changes");
  await tab.see("Changes saved");
  await other.press("Save changes");
  await other.see("Someone else changed this flag");
  await other.see("Their other edits stay");
  assert.equal(await other.field("Values").inputValue(), "team");
  assert.equal(await node.variant("shared", { plan: "pro" }), "on");
  assert.equal(await node.variant("shared", { plan: "team" }), "off");
  await other.press("Save changes");
  assert.equal(await node.variant("shared", { plan: "team" }), "on");
  assert.equal(await node.variant("shared", { plan: "pro" }), "on");
});

test("markup in names stays text", async () => {
  const markup = '"></textarea><b id=injected>x</b>';
  await node.setFlag("markup", {
    description: markup,
    owner: markup,
    tags: [markup],
    variants: { on: true, off: false, [markup]: true },
  });
  for (const path of [
    `flags?q=${encodeURIComponent(markup)}`,
    "flags/markup",
    "flags/markup/settings",
    "flags/markup/history",
  ]) {
    const html = await (await tab.page.request.get(`${node.url}/console/${path}`)).text();
    assert(html.includes("&lt;b id=injected&gt;") && !html.includes("<b id="), path);
  }
});

test("a forged form changes nothing, even while authentication is off", async () => {
  await node.setFlag("target");
  await tab.go("flags/target");
  const url = tab.page.url();
  const csrf = await tab.page.locator("[name=csrf]").first().inputValue();
  const form = { action: "trip", reason: "forged", csrf };
  const { request } = tab.page;
  for (const response of [
    await request.post(url, { form: { ...form, csrf: "" } }),
    await request.post(url, { form, headers: { origin: "https://other.example" } }),
    await request.post(url, { form, headers: { "sec-fetch-site": "same-site" } }),
  ]) {
    assert.equal(response.status(), 403);
    assert.match(response.headers()["content-security-policy"], /^default-src 'none'; script-src 'self';/);
  }
  assert.equal((await fetch(url, { method: "POST", body: new URLSearchParams(form) })).status, 403);
  await request.get(url, { params: form });
  assert.equal(await node.variant("target"), "on");

  await tab.confirm("Kill switch", { Reason: "a real outage" });
  await tab.see("a real outage");
  assert.equal(await node.variant("target"), "off");
  assert.deepEqual(tab.problems, []);
});

test("a draft is edited without losing other settings, then discarded", async () => {
  const own = await new Node().start();
  const editor = await Tab.open(browser, own.url);
  await own.setFlag("cart", { defaultVariant: "off" });
  await editor.go("new/metrics");
  await editor.fill({ Key: "renewal", Goal: "Higher is better", Window: "As long as the experiment" });
  await editor.press("Create metric");
  await editor.see("Metric created");
  const metric = await own.call("MetricService/GetMetric", { name: `${PRODUCTION}/metrics/renewal` });
  assert.equal(metric.wholeExperimentWindow, true);
  own.run("metric set error --kind proportion --direction lower");
  own.run(
    "experiment create ramp --flag cart --arm off --arm on --established on --primary-metric renewal " +
      "--guardrail error:limit=9% --policy ramp --step 10%:1h --step 60%:1h --min-duration 9d --planned-units 777",
  );
  const read = () => own.call("ExperimentService/GetExperiment", { name: `${PRODUCTION}/experiments/ramp` });
  const before = await read();
  await editor.go("experiments/ramp");
  await editor.follow("Edit");
  await editor.check();
  await editor.fill({ Hypothesis: "Renewals rise by 5%" });
  await editor.press("Save draft");
  await editor.see("Draft saved");
  assert.deepEqual(await read(), { ...before, hypothesis: "Renewals rise by 5%", etag: "e2" });
  await editor.confirm("Discard");
  await editor.see("Draft discarded");
  await assert.rejects(read());
  await own.stop();
});
