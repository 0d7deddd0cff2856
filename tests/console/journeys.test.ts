// One journey for each capability, in the demo's shop: from the home page to the effect on users, without a terminal.
// The applications' part, which is to evaluate flags and to send events, goes through the API.
import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION, until } from "./node.js";

const node = new Node();
// `tests/demo/texts.py` lends the demo that it has played.
node.url = process.env.DEMO_URL ?? (await node.startDemo()).url;
const browser = await launch();
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);

beforeEach(() => tab.go(""));

let visitors = 0;

/** What new visitors get, as the number of visitors by value. */
async function served(flag: string, count: number, attributes: object = {}): Promise<Record<string, number>> {
  const counts: Record<string, number> = {};
  for (let visit = 0; visit < count; visit++) {
    const context = { targetingKey: `visitor-${visitors++}`, ...attributes };
    const { value } = await node.call("EvaluationService/Evaluate", { environment: PRODUCTION, flag, context });
    counts[`${value}`] = (counts[`${value}`] ?? 0) + 1;
  }
  return counts;
}

async function createFlag(key: string, name: string): Promise<void> {
  await tab.follow("Create flag");
  await tab.fill({ Key: key, "Display name": name });
  await tab.press("Create flag");
  await tab.see("Flag created");
  assert.equal(await tab.page.innerText("h1"), name);
}

async function openMenu(...links: string[]): Promise<void> {
  for (const name of links) {
    await tab.page.getByRole("navigation", { name: /^(Main|Pages)$/ }).getByRole("link", { name }).first().click();
    await tab.page.waitForLoadState();
  }
}

/** Saves the first proposal whose card matches, starts it, and returns what new visitors get. */
async function startProposal(goal: string, card: RegExp): Promise<Record<string, number>> {
  await openMenu("Experiments", "Find ideas");
  await tab.fill({ Goal: goal });
  await tab.press("Propose experiments");
  await tab.page.locator(".card", { hasText: card }).getByRole("button", { name: "Create flag and draft" }).first().click();
  await tab.see("Draft created");
  await tab.confirm("Start experiment");
  await tab.see("The experiment is running");

  const key = new URL(tab.page.url()).pathname.split("/").at(-1);
  const { flag } = await node.call("ExperimentService/GetExperiment", { name: `${PRODUCTION}/experiments/${key}` });
  // A proposal may be for one country or platform.
  const counts = {};
  for (const [country, platform] of [["DE", "ios"], ["FR", "android"], ["US", "web"]]) Object.assign(counts, await served(flag, 30, { country, platform }));
  return counts;
}

test("explain anomalies: an incident shows its cause, its chart and the next step, and the flag is resumed", async () => {
  await tab.follow("Incident 1: the rollout of wallet-pay was undone");
  for (const text of ["Attributed to Wallet payments", /of POST \/payments failed/, "Errors of requests", "Check this deploy"]) await tab.seeAtOnce(text);
  assert.deepEqual(await served("wallet-pay", 20), { false: 20 });

  await tab.follow("After the fix, resume the flag");
  await tab.confirm("Resume", { Reason: "Fixed in 2.4.2" });
  await tab.see("Flag resumed");
  await until("a user with the variant", async () => (await served("wallet-pay", 50)).true);

  await openMenu("Inbox", "Incidents");
  await tab.follow("Incident 1");
  await tab.confirm("Resolve", { "What fixed": "A longer timeout" });
  await openMenu("Home");
  await tab.see(/Stopped Wallet payments/);
});

test("analyze results: the Ship dialog describes the chosen variant, and the reason becomes the conclusion", async () => {
  await tab.follow("free-shipping-test has a mixed result");
  await tab.seeAtOnce(/Order rate is up .*, but Revenue per user is down/);
  await tab.see(/^\d\.\d\d EUR$/);

  await tab.press("Ship a variant");
  const dialog = tab.page.getByRole("dialog", { name: "Ship a variant" });
  assert.equal(await tab.field("Variant").inputValue(), "");
  assert.doesNotMatch(await dialog.innerText(), /becomes the flag's default/);
  await tab.fill({ Variant: "on" });
  assert.match(await dialog.innerText(), /\bon becomes the flag's default[^]*Mixed result/);
  await tab.fill({ Variant: "off", Reason: "Refunds cost more than the orders bring" });
  assert.match(await dialog.innerText(), /\boff becomes the flag's default/);
  assert.doesNotMatch(await dialog.innerText(), /\bon becomes|Mixed result/);
  await tab.check();

  await tab.press("Ship a variant");
  await tab.see("Refunds cost more than the orders bring");
  assert.deepEqual(await served("free-shipping", 20), { false: 20 });
  await openMenu("Experiments", "Past results");
  await until("the result in the memory", () => tab.page.reload().then(() => tab.page.getByText("Refunds cost more").count()));
});

test("move traffic: Optimize starts with the split that it states, and a shipped winner can be reverted", async () => {
  await createFlag("gift-note", "Gift note");
  await tab.press("Release");
  for (const choice of ["Experiment", "Order rate", "Optimize"]) await tab.field(choice).check();
  assert.match(await tab.page.innerText("#release"), /It starts with this split:\s+off 50%\s+on 50%/);
  await tab.press("Start experiment");
  await tab.see("The experiment is running");
  const counts = await served("gift-note", 200);
  assert(Math.abs(counts.true - 100) < 35, JSON.stringify(counts));

  await openMenu("Home");
  await tab.see(/Plan for \+\d+.* more conversions a month \([\d,]+ to [\d,]+\)/);
  assert.equal(await node.variant("buy-button"), "sticky");
  await openMenu("Home", "Activity");
  await tab.follow("Automatic decisions");
  await tab.follow("Ship sticky on Buy button");
  await tab.press("Revert");
  await tab.see("Decision reverted");
  assert.equal(await node.variant("buy-button"), "control");
});

test("optimize continuously: a campaign's texts are reviewed, and users see only the approved ones", async () => {
  await tab.follow("Review new variants for checkout-button");
  await tab.see("The best variant so far is “Pay securely”");
  const [rejected, ...approved] = await tab.page.locator("form tbody strong").allInnerTexts();
  await tab.page.getByLabel("Reject").first().check();
  await tab.press("Approve all but the rejected");
  await tab.see("Review saved");

  await until("a user with a new text", async () => {
    const texts = Object.keys(await served("checkout-button", 50));
    assert(!texts.includes(rejected));
    return approved.some((text) => texts.includes(text));
  });
});

test("generate variations: a generated text is chosen by its words, and served", async () => {
  await openMenu("Experiments", "Find ideas");
  await tab.follow("Variations");
  await tab.fill({ Element: "Signup button", "Current value": "Sign up" });
  await tab.press("Generate");
  const text = await tab.page.locator("tbody strong").first().innerText();
  await tab.press("Add to signup-button");

  await tab.press("+ Add percentage");
  await tab.page.getByLabel(`Slider for “${text}”`).waitFor();
  await tab.page.goto(tab.page.url());

  await tab.expand("Everyone");
  await tab.fill({ "Default variant": `“${text}”` });
  await tab.press("Review changes");
  await tab.press("Save changes");
  await tab.see(`Serves “${text}”`);
  assert.deepEqual(await served("signup-button", 5), { [text]: 5 });
});

test("design experiments: a goal becomes a running test", async () => {
  assert.equal(Object.keys(await startProposal("More purchases", /./)).length, 2);
});

test("learn across experiments: imported results are found, and lead to a test", async () => {
  await openMenu("Experiments", "Past results");
  await tab.follow("Import results");
  const sheet = [
    "Test name,Hypothesis,Metric,Control visitors,Control conversions,Variant visitors,Variant conversions,Owner,Date",
    'stars,Star ratings beside the café price,purchase,"20,000",900,"20,000","1,080",Growth,02/06/2025',
    "broken,No numbers,purchase,many,1,2,1,Growth,",
  ].join("\n");
  const choose = (buffer: Buffer) => tab.page.setInputFiles("[type=file]", { name: "tests.csv", mimeType: "text/csv", buffer });
  await tab.fill({ "Name of the import": "last-year", "Dates look like": "day" });
  await choose(Buffer.from(sheet, "latin1"));
  const problem = () => tab.page.locator("[type=file]").evaluate((picker: HTMLInputElement) => picker.validationMessage);
  await until("the advice to save as UTF-8", async () => (await problem()).includes("Save it as CSV UTF-8"));
  await choose(Buffer.from(sheet, "utf8"));
  await until("the file's text", () => tab.field("Results").inputValue());
  await tab.press("Review import");
  await tab.see("beside the café price");
  for (const text of ["1 row cannot be read", "These columns are not used: Owner.", "+20.0%"]) await tab.see(text);
  await tab.check();
  await tab.press("Import 1 experiment");
  await tab.see("Imported 1 experiment");

  await tab.fill({ "Describe a change": "star ratings" });
  await tab.press("Search");
  assert.match(await tab.page.locator("tbody tr").first().innerText(), /^stars last-year[^]*\+20\.0%/);
  assert.match((await tab.page.locator("tbody tr").first().locator("time").getAttribute("datetime")) ?? "", /^2025-06-02/);
  assert.equal(Object.keys(await startProposal("Raise purchase conversion", /reviews|ratings/i)).length, 2);
});

test("manage flags in plain English: a request is applied after its plan is shown", async () => {
  await tab.fill({ "Ask, or go to": "Turn on maintenance-mode for users in France" });
  await tab.page.keyboard.press("Enter");
  await tab.see("Who gets what");
  assert.deepEqual(await served("maintenance-mode", 1, { country: "FR" }), { false: 1 });
  await tab.press("Apply to production");
  await tab.see("Plan applied");

  assert.deepEqual(await served("maintenance-mode", 1, { country: "FR" }), { true: 1 });
  assert.deepEqual(await served("maintenance-mode", 1, { country: "DE" }), { false: 1 });

  await openMenu("Home");
  await createFlag("ck-2", "Express lane");
  await tab.fill({ "Ask, or go to": "Turn on Express lane for everyone" });
  await tab.page.keyboard.press("Enter");
  await tab.press("Apply to production");
  await tab.see("Plan applied");
  assert.deepEqual(await served("ck-2", 1), { true: 1 });
});

test("remove stale flags: an unused flag is archived, and restored", async () => {
  await openMenu("Flags", "Stale flags");
  await tab.follow("legacy-search");
  await tab.review("Archive flag", "Archive flag");
  await tab.see("Flag archived");
  const evaluate = () => node.call("EvaluationService/Evaluate", { environment: PRODUCTION, flag: "legacy-search" });
  assert.match((await evaluate()).error, /FLAG_NOT_FOUND/);

  await openMenu("Flags");
  await tab.follow("Archived");
  await tab.fill({ "Search by": "legacy" });
  await tab.press("Search");
  await tab.follow("legacy-search");
  await tab.review("Restore", "Restore flag");
  await tab.see("Flag restored");
  assert.equal((await evaluate()).variant, "off");
});

test("predict impact: an attribute is added to the sample, and the review then counts the users", async () => {
  await served("new-cart", 30);
  await tab.go("flags/sale-banner/release?to=off");
  await tab.see(/None of the recently sampled users has asked for this flag/);

  await openMenu("Home");
  await createFlag("staff-tools", "Staff tools");
  await tab.press("+ Add rule");
  await tab.fill({ Attribute: "email", Operator: "ends with", Values: "@shop.example" });
  await tab.press("Review changes");
  await tab.see("the sample of users does not keep email");

  const address = await tab.page.getByRole("link", { name: "Add email to the sample" }).getAttribute("href");
  const second = await Tab.open(browser, node.url);
  await second.page.goto(node.url + address);
  await second.press("Add to the sample");
  await second.see("Added to the sample");
  await second.page.close();

  await until("an estimate", async () => {
    await served("staff-tools", 100, { email: "ada@shop.example", platform: "web" });
    await served("staff-tools", 100, { email: "ben@mail.example", platform: "ios" });
    await tab.press("Review changes");
    return /It affects about .*[45]\d%/.test(await tab.page.innerText("#review .lead"));
  });
  await tab.press("Save changes");
  await tab.see("Changes saved");
  assert.deepEqual(await served("staff-tools", 2, { email: "cy@shop.example" }), { true: 2 });

  await tab.follow("Test a user");
  await tab.fill({ "User key": "cy" });
  await tab.press("Explain");
  await tab.see("This user gets off, if they have no email");
});

test("target each user: a model finds whom a variant helps, and its rules are served", async () => {
  await createFlag("big-photos", "Big photos");
  await tab.press("Release");
  await tab.field("Experiment").check();
  await tab.press("Advanced: other metrics, audience and traffic");
  await tab.field("Order rate \\(").check();
  await tab.fill({ "Segment attributes": "platform" });
  await tab.press("Start experiment");
  await tab.see("The experiment is running");

  // Big photos help on the web, and harm on phones.
  const exposures = [];
  const outcomes = [];
  for (let user = 0; user < 3_000; user++) {
    const variant = user % 2 ? "on" : "off";
    const platform = user % 4 < 2 ? "web" : "ios";
    const buyersInTen = variant === "off" ? 3 : { web: 6, ios: 1 }[platform];
    exposures.push({ experiment: "big-photos-test", unit: `buyer-${user}`, variant, attributes: { platform } });
    if (Math.floor(user / 4) % 10 < buyersInTen) outcomes.push({ metric: "order", unit: `buyer-${user}`, value: 1 });
  }
  await node.call("FactService/ReportExposures", { environment: PRODUCTION, exposures });
  await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });

  await tab.follow("By segment");
  await tab.press("Train model");
  await until("the model", () => tab.page.reload().then(() => tab.page.getByText("The effect differs between users").count()));
  await tab.confirm("Serve these rules");
  await tab.see("Rules added to the flag");
  assert.deepEqual(await served("big-photos", 10, { platform: "web" }), { true: 10 });
  assert.deepEqual(await served("big-photos", 10, { platform: "ios" }), { false: 10 });
});

test("roll back: a guarded release that fails is undone, and the home page says so", async () => {
  // Only so that the test does not take minutes.
  node.run("telemetry configure --period 1s");
  await createFlag("fast-search", "Fast search");
  await tab.press("Release");
  await tab.fill({ "Another metric to watch": "error", Stages: "50, 100" });
  await tab.press("Start rollout");
  await tab.see("Rollout started");

  await until("the rollback", async () => {
    const outcomes = [];
    for (let visit = 0; visit < 60; visit++) {
      const unit = `visitor-${visitors++}`;
      const isOn = (await node.variant("fast-search", { targetingKey: unit })) === "on";
      outcomes.push({ metric: "error", unit, value: Number(visit % (isOn ? 2 : 30) === 0) });
    }
    await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });
    return (await node.call("RolloutService/GetRollout", { name: `${PRODUCTION}/rollouts/fast-search` })).state === "ROLLED_BACK";
  });
  assert.deepEqual(await served("fast-search", 20), { false: 20 });

  await openMenu("Home");
  await tab.see(/^The rollout of Fast search was undone|^Incident \d+: .*fast-search/);
  assert.deepEqual(tab.problems, []);
});
