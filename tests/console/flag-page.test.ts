// The menu, a flag's page, and the one name of the kill switch.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { Node } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
node.run("environment set staging");
node.run("metric set purchase --kind proportion --direction higher");
node.run("metric set signup --kind proportion --direction higher");
for (const key of ["cart", "plain", "rolling", "tested", "alarmed", "idea"]) node.run(`flag create ${key}`);

const OTHER_NAMES = /.*\b(trip(s|ped)?|killed|kills?(?! switch)|rolled back)\b.*/i;
const navigation = (name: string) => tab.page.getByRole("navigation", { name, exact: true });
const texts = (selector: string) => tab.page.locator(selector).filter({ visible: true }).allInnerTexts();
const variantIn = async (environment: string) => (await node.call("EvaluationService/Evaluate", { environment, flag: "cart" })).variant;

/** All of a page's sentences, also those of its closed dialogs. */
async function wording(path: string): Promise<string> {
  const response = await fetch(`${node.url}/console/${path}`);
  assert.equal(response.status, 200, path);
  const html = await response.text();
  // A guardrail may roll a rollout back, whatever has happened so far.
  return html.replaceAll(/<[^>]*>/g, "\n").replace("reduced or rolled back when", "");
}

test("the menu is the same on every page, and a section's pages are inside the page", async () => {
  const menu = () => navigation("Main").locator(".section").evaluateAll((links) => links.map((link) => [link.childNodes[1].textContent, link.getBoundingClientRect().y]));
  await tab.go("");
  const onHome = await menu();
  assert.deepEqual(onHome.map(([label]) => label), ["Home", "Inbox", "Flags", "Experiments", "Environments", "Connect an app", "People", "Settings"]);
  for (const path of ["flags/cart", "segments", "memory", "settings/tokens", "cluster"]) {
    await tab.go(path);
    assert.deepEqual(await menu(), onHome, path);
  }

  await tab.go("flags/cart/history");
  await navigation("Breadcrumb").getByRole("link", { name: "Flags" }).click();
  await navigation("Pages").getByRole("link", { name: "Segments" }).click();
  await tab.page.getByRole("heading", { name: "Segments", exact: true }).waitFor();
  assert.deepEqual(await texts("#navigation [aria-current], .pages [aria-current]"), ["Flags", "Segments"]);
});

test("a flag's page has its state once, one main action and five tabs", async () => {
  await tab.go("flags/cart");
  assert.deepEqual(await texts("main .badge"), ["Off", "Off"]);
  assert.deepEqual(await texts("main .primary"), ["Release"]);
  assert.deepEqual(await texts(".tabs a"), ["Targeting", "Test a user", "Monitoring", "History", "Settings"]);
  await tab.seeAtOnce("Kill switch");

  await tab.follow("Monitoring");
  await tab.see("counts evaluations, not users");
  await tab.follow("Guardrails");
  assert.deepEqual(await texts(".tabs [aria-current]"), ["Monitoring", "Guardrails"]);
  await tab.page.setViewportSize(PHONE);
  await tab.check();
  await tab.page.setViewportSize(DESKTOP);
});

test("each environment's switch changes only that environment, under its own policy", async () => {
  await tab.go("flags/cart");
  await tab.review("Turn on cart in staging", "Turn on");
  await tab.see("Changes saved");
  assert.match(tab.page.url(), /flags\/cart$/);
  assert.match(await navigation("Environments").innerText(), /staging\s+On\s+production\s+Off/);
  assert.deepEqual([await variantIn("staging"), await variantIn("production")], ["on", "off"]);

  node.run("environment set reviewed");
  node.run("--environment reviewed flag create cart --here");
  node.run("--environment reviewed change policy --require-approval");
  await tab.go("flags/cart");
  await tab.review("Turn on cart in reviewed", "Request approval", { Reason: "Launch" });
  await tab.see("Approval requested");
  assert.equal(await variantIn("reviewed"), "off");
});

test("the kill switch has one name on every page", async () => {
  node.run("flag on plain");
  node.run("rollout start rolling --by-time --stages 50:1h,100");
  node.run("experiment run tested --metric purchase");
  for (const key of ["plain", "rolling", "tested"]) {
    await tab.go(`flags/${key}`);
    await tab.confirm("Kill switch", { Reason: "Checkout is down" });
    await tab.see("The kill switch is on");
  }

  const withBadge = `flags flags?filter=2 flags?env=staging flags/plain flags/rolling flags/tested rollouts inbox experiments experiments/tested-test`.split(" ");
  const others = `flags/plain/history flags/rolling/guardrails flags/plain/settings flags/plain/environments flags/plain/release?to=share&share=10
    new/experiments?flag=plain guardrails stale/plain activity activity/all`.split(/\s+/);
  for (const path of ["", ...withBadge, ...others]) {
    const text = await wording(path);
    assert.equal(text.match(OTHER_NAMES)?.[0], undefined, path);
    if (!others.includes(path)) assert.match(text, /^Kill switch on$/m, path);
  }

  await tab.go("flags/plain/explain");
  await tab.press("Explain");
  await tab.see("The kill switch is on, so everyone gets the safe variant");
  await tab.check();
  await tab.confirm("Undo kill switch", { Reason: "Fixed" });
  await tab.see("The kill switch is off");
  assert.equal(await node.variant("plain"), "on");

  await tab.go("flags/plain/history");
  assert.deepEqual(await texts(".timeline .heading strong"), ["Kill switch undone", "Kill switch used", "Edited", "Created"]);
  assert.match((await texts(".timeline > li"))[1], /Reason: Checkout is down/);
  const fonts = await tab.page.locator("body, .diff").evaluateAll((all) => all.map((element) => getComputedStyle(element).fontFamily));
  assert(fonts.length > 1 && new Set(fonts).size === 1, `${fonts}`);
});

test("an alarm's rollback is not called the kill switch", async () => {
  node.run("flag on alarmed");
  node.run("--principal agent:monitor alarm alarmed --source monitor --reason Latency");
  await tab.go("flags?env=staging&q=alarmed");
  assert.deepEqual(await texts("tbody .badge"), ["Off", "Rolled back"]);
  await tab.go("flags/alarmed/history");
  assert.deepEqual(await texts(".tile .badge"), ["Off", "Rolled back"]);
  await tab.confirm("Resume", { Reason: "Fixed" });
  await tab.see("Flag resumed");
  assert.deepEqual((await texts(".timeline .heading strong")).slice(0, 2), ["Resumed", "Rolled back"]);
});

test("the list has the owner in a column of its own", async () => {
  node.run("flag set cart --update --owner payments");
  await tab.go("flags?q=cart");
  assert.deepEqual(await texts("td[data-label=Owner]"), ["payments"]);
  assert.doesNotMatch(await tab.page.innerText("td[data-label=Changed]"), /payments/);
});

test("Advanced keeps what was entered in the Release dialog", async () => {
  await tab.go("flags/idea");
  await tab.press("Release");
  for (const choice of ["Experiment", "signup", "Optimize"]) await tab.field(choice).check();
  await tab.fill({ Hypothesis: "Fewer fields raise signups" });
  await tab.press("Advanced: other metrics, audience and traffic");
  await tab.see("Save as draft");
  assert.equal(await tab.field("Hypothesis").inputValue(), "Fewer fields raise signups");
  assert.equal(await tab.page.locator("[name=metric]:checked").inputValue(), "signup");
  assert(await tab.field("Optimize").isChecked());
  assert.equal(await tab.page.locator("details.advanced[open]").count(), 1);
});
