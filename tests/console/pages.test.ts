// Every page with data, and the forms that editing.test.ts leaves out.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { Node, PRODUCTION } from "./node.js";
import { PAGES, populate, visit } from "./shop.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
await populate(node);
const tab = await Tab.open(browser, node.url);

/** Command-line options, commands, field paths, basis points and names of enums or records. */
const JARGON = /\s--[a-z]|[`']featureops |\b[a-z]+\.[a-z_]+\[\d|basis.points|\bA\d_[A-Z]|environments\/|record\.put|unbounded/;

for (const path of PAGES) {
  test(`/console/${path} is accessible, and in plain words`, async () => {
    assert.equal(await visit(tab, path), 200);
    await tab.settle();
    // These two show code and operators' commands. Elsewhere, a command for a job in a repository is set as code.
    const prose = await tab.page.locator("main").evaluate((main) => {
      const copy = main.cloneNode(true) as Element;
      for (const code of copy.querySelectorAll("code.chip")) if (code.textContent.startsWith("featureops stale ")) code.remove();
      for (const method of copy.querySelectorAll("details.method")) method.remove();
      return copy.textContent;
    });
    if (!/^(connect|cluster)/.test(path)) assert.doesNotMatch(prose, JARGON);
    const primaryButtons = await tab.page
      .locator("main :is(.card, .heading)")
      .evaluateAll((parts) => parts.map((part) => [...part.querySelectorAll(".primary")].filter((button) => button.checkVisibility()).length));
    assert(Math.max(...primaryButtons) <= 1, "a card has several primary actions");
    for (const [size, colorScheme] of [
      [PHONE, "dark"],
      [DESKTOP, "light"],
    ] as const) {
      await tab.page.setViewportSize(size);
      await tab.page.emulateMedia({ colorScheme });
      await tab.check();
    }
  });
}

test("an empty environment has all its pages", async () => {
  await node.call("EnvironmentService/SetEnvironment", { environment: { name: "environments/empty" } });
  for (const path of PAGES.filter((page) => !page.includes("/"))) {
    assert.equal((await fetch(`${node.url}/console/${path}?env=empty`)).status, 200, path);
  }
});

test("form: an experiment is sized, started and shipped", async () => {
  node.run("metric set signup --kind proportion --direction higher");
  await tab.go("new/experiments?flag=dark-mode");
  await tab.field("signup").check();
  await tab.expand("Advanced");
  await tab.fill({ Baseline: "10", "New users": "1000" });
  await tab.press("Estimate");
  await tab.see(/About [\d,]+ users, or \d+ days/);
  await tab.press("Save as draft");
  await tab.confirm("Start experiment");
  await tab.see("The experiment is running");
  await tab.confirm("Ship a variant", { Variant: "off" });
  await tab.see("Shipped off");
  assert.equal(await node.variant("dark-mode"), "off");
});

test("form: invalid input and a lost connection keep the edit", async () => {
  await tab.go("flags/new-checkout");
  await tab.seeUnedited();
  await tab.expand(/country is/);
  await tab.fill({ "on ": "101" });
  await tab.press("Review changes");
  await tab.see("add up to 101%");
  await tab.fill({ "on ": "100" });
  await node.stop();
  await tab.press("Review changes");
  await tab.see("Your input is kept");
  await node.start();
  await tab.press("Review changes");
  await tab.press("Save changes");
  await tab.see("Changes saved");
  assert.equal(await node.variant("new-checkout", { country: "DE" }), "on");
});

for (const [path, button, notice] of [
  ["ask", "Apply to production", "Plan applied"],
  ["design", "Create flag and draft", "Draft created"],
  ["design/variations", "Add to signup-button", "Variants added"],
  ["campaigns/headline", "Approve all but the rejected", "Review saved"],
  ["campaigns/headline", "Pause", "Campaign paused"],
  ["decisions/1", "Verify by replay", "The replay matches"],
  ["models", "Train now", "Training started"],
  ["audit", "Verify hash chain", "intact"],
]) {
  test(`form: ${button}`, async () => {
    await visit(tab, path);
    await tab.press(button);
    await tab.see(notice);
  });
}

for (const [path, button, fields, result] of [
  ["flags/search-ranking/guardrails", "Add guardrail", { Metric: "error" }, "Pause, reduce or roll back"],
  ["incidents/1", "Resolve", { "What fixed": "A larger pool" }, "A larger pool"],
  ["stale/dark-mode", "Keep for 90 days", { Reason: "Seasonal" }, "Marked healthy"],
] as const) {
  test(`form: ${button}`, async () => {
    await tab.go(path);
    await tab.confirm(button, fields);
    await tab.see(result);
  });
}

test("form: limits, a freeze and the first token", async () => {
  await tab.go("settings");
  await tab.fill({ "Increasing traffic": "Recommend" });
  await tab.press("Save limits");
  await tab.fill({ Until: new Date(Date.now() + 86_400_000).toISOString().slice(0, 16), Reason: "Sale" });
  await tab.press("Add freeze");
  await tab.follow("Connect an app");
  await tab.follow("Tokens");
  await tab.confirm("Create token", { Name: "root" });
  node.token = await tab.page.innerText(".secret");
  const { limits, freezes } = await node.call("AdministrationService/GetOversight", {
    name: `${PRODUCTION}/oversight`,
  });
  assert.deepEqual([limits.growth, freezes[0].reason], ["A2_RECOMMEND", "Sale"]);
});
