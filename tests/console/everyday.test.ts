// The everyday jobs, with 500 flags in two environments: find, switch, release, tidy up, and work through the inbox.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
await node.importFlags(500);
node.run("environment set staging");
for (const key of ["cart", "cart-badge", "cart-tips"]) node.run(`flag create ${key}`);
node.run("--environment staging flag create sandbox --here");
node.run("metric set purchase --kind proportion --direction higher");
node.run("metric set error --kind proportion --direction lower");

const read = (key: string) => node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/${key}` });
const keys = () => tab.page.locator("tbody a.key").allInnerTexts();
const inStaging = async (flag: string) => (await node.call("EvaluationService/Evaluate", { environment: "staging", flag })).variant;

async function clicksFromList(steps: () => Promise<void>): Promise<number> {
  await tab.go("flags");
  tab.clicks = 0;
  await steps();
  return tab.clicks;
}

test("the box at the top jumps or asks", async () => {
  await tab.go("segments");
  await tab.page.keyboard.press("Control+k");
  await tab.page.keyboard.type("g-317");
  await tab.page.locator(".jumps a", { hasText: "flag-317" }).waitFor();
  await tab.check();
  for (const key of ["ArrowDown", "Enter"]) await tab.page.keyboard.press(key);
  await tab.page.waitForURL(/flags\/flag-317/);
  for (const [text, url] of [["cart", /flags\/cart\?/], ["Which flags are stale?", /console\/ask/]] as const) {
    await tab.fill({ "Ask, or go": text });
    await tab.page.keyboard.press("Enter");
    await tab.page.waitForURL(url);
  }
  await tab.see("Answer");
});

test("the list pages both ways, sorts, and names flags that only staging has", async () => {
  await tab.go("flags");
  await tab.see(/Only in other environments: sandbox/);
  await tab.follow("Next page");
  await tab.see("51 to 100 of 503");
  assert.equal((await keys())[0], "flag-047");
  await tab.follow("Previous page");
  for (const key of ["flag-400", "flag-400", "flag-201"]) await node.variant(key);
  await tab.fill({ Order: "Most used" });
  await tab.page.waitForURL(/sort=/);
  assert.deepEqual((await keys()).slice(0, 2), ["flag-400", "flag-201"]);
  await tab.check();

  const [seen, request] = [new Set<string>(), { parent: PRODUCTION, order: "LEAST_USED", pageSize: 200, pageToken: "" }];
  do {
    const page = await node.call("OverviewService/ListFlagMatches", request);
    for (const flag of page.flags) seen.add(flag.name);
    request.pageToken = page.nextPageToken;
  } while (request.pageToken);
  assert.deepEqual([seen.size, [...seen].at(-1)], [503, `${PRODUCTION}/flags/flag-400`]);
});

test("a switch in the row changes one environment in two clicks, and keeps the rules while off", async () => {
  assert.equal(await clicksFromList(() => tab.review("Turn on cart in staging", "Turn on")), 2);
  await tab.see("Changes saved");
  assert.match(tab.page.url(), /flags\?env=production|flags$/);
  assert.deepEqual([await inStaging("cart"), await node.variant("cart")], ["on", "off"]);

  node.run("flag on cart --for", 'country = "DE"');
  for (const [way, german] of [["off", "off"], ["on", "on"]]) {
    await tab.go("flags");
    await tab.review(`Turn ${way} cart in production`, `Turn ${way}`);
    await tab.see("Changes saved");
    assert.deepEqual([await node.variant("cart", { country: "DE" }), await node.variant("cart", { country: "US" })], [german, "off"]);
  }
});

test("a review that is out of date saves nothing, and a form returns only to the console", async () => {
  await tab.go("flags/flag-001/release?to=on&back=https://other.example/");
  assert.equal(await tab.page.locator("[name=back]").count(), 0);
  node.run("flag on flag-001 --share 5%");
  await tab.press("Turn on");
  await tab.see("Nothing was saved");
  assert.equal((await read("flag-001")).rules.length, 1);
});

test("a guarded rollout and an A/B test each start in at most five clicks", async () => {
  const rollout = await clicksFromList(async () => {
    await tab.follow("cart-badge");
    await tab.press("Release");
    await tab.check();
    await tab.fill({ "Metric to watch": "error" });
    await tab.press("Start rollout");
  });
  await tab.see("Rollout started");
  // Choosing from a list takes two clicks, which the test driver does not make.
  assert(rollout + 2 <= 5, `${rollout} clicks`);
  assert.match(await tab.page.innerText(".stages [aria-current]"), /^1%/);
  const started = await node.call("RolloutService/GetRollout", { name: `${PRODUCTION}/rollouts/cart-badge` });
  assert.deepEqual([started.guardrails[0].metric, started.onHarm], ["error", "ON_HARM_UNDO"]);

  const experiment = await clicksFromList(async () => {
    await tab.follow("cart-tips");
    await tab.press("Release");
    await tab.field("Experiment").check();
    await tab.field("purchase").check();
    await tab.press("Start experiment");
  });
  await tab.see("The experiment is running");
  assert(experiment <= 5, `${experiment} clicks`);
  node.run("experiment run cart-tips --metric purchase");
  assert.deepEqual((await read("cart-tips")).allocation.weightsBasisPoints, [5_000, 5_000]);
});

test("a click beside a dialog closes it, and presses nothing behind it", async () => {
  await tab.go("experiments/cart-tips-test");
  const pause = await tab.page.getByRole("button", { name: "Pause", exact: true }).boundingBox();
  assert(pause);
  await tab.press("Ship a variant");
  await tab.page.mouse.click(pause.x + 5, pause.y + 5);
  await tab.page.locator("dialog[open]").waitFor({ state: "detached" });
  await tab.go("experiments/cart-tips-test");
  assert.equal((await node.call("ExperimentService/GetExperiment", { name: `${PRODUCTION}/experiments/cart-tips-test` })).state, "RUNNING");
});

test("a draft that optimizes is started on autopilot", async () => {
  await tab.go("new/experiments?flag=flag-008");
  for (const choice of ["purchase", "Optimize"]) await tab.field(choice).check();
  await tab.press("Save as draft");
  await tab.see("Draft created");
  await tab.confirm("Start experiment");
  await tab.see("The experiment is running");
  assert.equal((await read("flag-008")).autonomy.growth, "A5_AUTOPILOT");
});

test("a rollout that nothing would watch is refused in its dialog", async () => {
  await tab.go("flags/flag-002");
  await tab.press("Release");
  await tab.press("Start rollout");
  assert.match(await tab.page.innerText("#release[open] .invalid"), /Choose a metric/);
  tab.problems.length = 0;
  await tab.field("Share").check();
  await tab.fill({ "Share of users": "30", "First attribute": "plan", "First values": "pro" });
  await tab.press("Review share");
  await tab.see("30% on, 70% off");
  await tab.check();
  await tab.press("Release");
  await tab.see("Changes saved");
  assert.equal((await read("flag-002")).rules[0].split.variants[0].weightBasisPoints, 3_000);
});

test("Optimize starts a bandit that ships, on an event without a metric and a flag that was turned off", async () => {
  await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes: [{ metric: "Signed Up", unit: "user-1" }] });
  node.run("flag off flag-003");
  await tab.go("new/experiments?flag=flag-003");
  await tab.field("Signed Up").check();
  await tab.field("Optimize").check();
  await tab.field("More is better").check();
  await tab.press("Start experiment");
  await tab.see("The experiment is running");
  const { experiment, autonomy } = await node.call("ExperimentService/GetExperimentStatus", { name: `${PRODUCTION}/experiments/flag-003-test` });
  const found = [experiment.policy, experiment.primaryMetric, experiment.arms[0].variant, autonomy.growth];
  assert.deepEqual(found, ["THOMPSON", "signed-up", "off", "A5_AUTOPILOT"]);
});

test("Optimize asks which way a new event is better, and the result says so", async () => {
  await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes: [{ metric: "close_account", unit: "user-1" }] });
  await tab.go("new/experiments?flag=flag-013");
  for (const choice of ["close_account", "Optimize"]) await tab.field(choice).check();
  await tab.press("Start experiment");
  await tab.see("Choose whether more or fewer users should have the event close_account.");
  tab.problems.length = 0;
  await tab.field("Fewer is better").check();
  await tab.press("Start experiment");
  await tab.see("The experiment is running");
  await tab.see(/lower is better/);
  const { experiment } = await node.call("ExperimentService/GetExperimentStatus", { name: `${PRODUCTION}/experiments/flag-013-test` });
  const metric = await node.call("MetricService/GetMetric", { name: `${PRODUCTION}/metrics/${experiment.primaryMetric}` });
  assert.deepEqual([metric.direction, experiment.bandit.algorithm], ["LOWER_IS_BETTER", "BALANCED"]);
});

test("selected flags are tagged and archived together, with a warning about one in use", async () => {
  await tab.go("flags?q=flag-40");
  await tab.field("Select flag-400").check();
  await tab.press("Select all");
  await tab.fill({ "Tag to add": "old" });
  await tab.press("Add tag");
  await tab.press("Tag flags");
  await tab.see("Tags saved");
  await tab.go("flags?tag=old");
  assert.equal((await keys()).length, 10);
  for (const key of ["flag-400", "flag-401"]) await tab.field(`Select ${key}`).check();
  await tab.press("Archive");
  await tab.see(/flag-400 was evaluated 2 times/);
  await tab.press("Archive flags");
  await tab.see("Flags archived");
  assert.deepEqual(await Promise.all(["flag-400", "flag-401", "flag-402"].map(async (key) => (await read(key)).archived)), [true, true, false]);
});

test("a flag with five rules shows who gets what without scrolling", async () => {
  const rules = ['email ends_with "@example.com" -> on', 'plan in ["pro","team"] and seats >= 10 -> on', 'country = "FR" -> off'];
  rules.push('dach: country in ["DE","AT","CH"] -> sticky on=25%,off=75% by accountId', 'ios: platform = "ios" -> sticky on=5%,off=95%');
  node.run("flag set flag-010 --update --description Rules", ...rules.flatMap((rule) => ["--rule", rule]));
  await tab.go("flags/flag-010");
  for (const text of [/email ends with/, /seats is at least 10/, /country is "FR"/, "on 25%", /platform is "ios"/, "on 5%", "Everyone else"])
    await tab.seeAtOnce(text);
  assert.equal(await tab.page.locator("main textarea:visible").count(), 0);

  await tab.expand(/platform is/);
  await tab.fill({ "on ": "50" });
  await tab.see("on 50%");
  await tab.press("Review changes");
  await tab.page.mouse.wheel(0, 2_000);
  await until("the button in view", async () => ((await tab.page.getByRole("button", { name: "Save changes" }).boundingBox())?.y ?? 900) < 870);
  await tab.fill({ "on ": "60" });
  await tab.page.getByRole("button", { name: "Save changes" }).waitFor({ state: "hidden" });
  await tab.follow("Discard");
});

test("times are shown and entered in the viewer's zone", async () => {
  const tokyo = await Tab.open(browser, node.url, true, "Asia/Tokyo");
  await tokyo.go("flags/flag-004");
  await tokyo.page.getByRole("link", { name: "Turn on flag-004 in production" }).click();
  await tokyo.expand("Schedule");
  const year = new Date().getUTCFullYear() + 1;
  await tokyo.fill({ "Apply on": `${year}-07-01T08:30` });
  await tokyo.press("Turn on");
  await tokyo.see(`Jul 1, ${year}, 08:30 GMT+9`);
  const { schedules } = await node.call("ScheduleService/ListSchedules", { parent: PRODUCTION, flag: "flag-004" });
  assert.equal(schedules[0].time, `${year}-06-30T23:30:00Z`);

  node.run("flag set flag-005 --update --rule", `always -> ramp on from 1% at "${year}-01-01T00:00:00Z" to 100% at "${year}-02-01T00:00:07Z" else off`);
  await tokyo.go("flags/flag-005");
  await tokyo.expand(/from 1% to 100%/);
  assert.equal(await tokyo.field("Start").inputValue(), `${year}-01-01T09:00`);
  await tokyo.seeUnedited();
});

test("the inbox has every environment's items, each with its evidence and its buttons", async () => {
  node.run("--environment staging --principal human:dev change submit --request-approval --reason Trial -- flag on sandbox");
  await node.setFlag("search");
  await node.proposeRollback("search", "latency is up");
  await tab.go("inbox");
  await tab.page.locator(".count", { hasText: /^\d+$/ }).waitFor();
  await tab.check();
  const change = tab.page.locator("article", { hasText: "Trial" });
  assert.match(await change.innerText(), /staging[^]*100% off\s+100% on/);
  await change.getByRole("button", { name: "Approve" }).click();
  await tab.page.locator("dialog[open] .primary").click();
  await tab.see("Change approved");
  await tab.page.locator("article", { hasText: "Roll back search" }).getByRole("button", { name: "Approve" }).click();
  await tab.see("Decision approved");
  assert.match(tab.page.url(), /console\/inbox/);
  assert.deepEqual([await inStaging("sandbox"), await node.variant("search")], ["on", "off"]);
  await tab.confirm("Resume", { Reason: "Fixed" });
  await tab.see("Flag resumed");
  assert.equal(await node.variant("search"), "on");
});

test("a review suggests stages for a release, and none for a withdrawal", async () => {
  node.run("flag on flag-007 --share 10%");
  for (let user = 0; user < 400; user++) await node.variant("flag-007", { targetingKey: `user-${user}` });
  for (const [query, isAdvised] of [["to=share&share=100", true], ["to=share&share=0", false], ["to=off", false]] as const) {
    await until("a predicted impact", async () => (await tab.go(`flags/flag-007/release?${query}`), tab.page.getByText("Users affected").count()));
    assert.equal(/Suggested rollout|Rollback risk/.test(await tab.page.innerText("#review")), isAdvised, query);
  }
});

test("events that only a guardrail reads are not listed as lost", async () => {
  node.run("metric set timeout --kind proportion --direction lower");
  node.run("flag create slow-search");
  node.run("guardrail set slow-search --metric timeout");
  const outcomes = Array.from({ length: 30 }, (_, user) => ({ metric: "timeout", unit: `user-${user}`, value: 0 }));
  await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });
  await tab.go("connect/events");
  const row = /^timeout 30 0 30: Only guardrails read it timeout Guardrail of slow-search/;
  assert.equal(await tab.page.getByRole("row", { name: row }).count(), 1);
});

test("a stage that waits for a person is approved on the flag's page", async () => {
  node.run("flag create last-step");
  node.run("rollout start last-step --by-time --stages 50:1s,100:approve");
  await until("the question", async () => {
    await tab.go("flags/last-step");
    return tab.page.getByText("Waiting for a person", { exact: true }).count();
  });
  await tab.confirm("Approve 100%");
  await until("the last stage", async () => (await node.call("RolloutService/GetRollout", { name: `${PRODUCTION}/rollouts/last-step` })).basisPoints === 10_000);
});

test("a review folds the audiences of one exclusion away, and does not warn about an override", async () => {
  const rules = ["plan", "country", "platform", "language"].flatMap((attribute) => ["--rule", `${attribute} = "a" -> on`]);
  // An attribute that no rule reads and no user has would get a warning of its own.
  node.run("flag create adults");
  node.run("flag on adults --for", "age >= 18");
  // A node collects the attributes of saved rules once a second, and whenever its sample is read.
  node.run("impact sample");
  node.run("flag create layered");
  node.run("flag set layered --update", ...rules);
  node.run("flag force layered --unit qa-1 --variant on");
  node.run("change submit --id exclusion --request-approval --reason Legal -- flag off layered --for", 'age < 18');

  await tab.go("changes/exclusion");
  const shown = await tab.page.innerText("main");
  assert.match(shown, /\+.*age is less than 18, serve off/);
  assert.doesNotMatch(shown, /with an override/);
  assert.deepEqual(await tab.page.locator("main tbody tr:visible, main .banner.warning").allInnerTexts(), []);
});

test("the old addresses open Activity, and a missing page names no resource path", async () => {
  for (const [path, view] of [["decisions", "Automatic decisions"], ["digest?filter=86400", "Automatic decisions"], ["audit", "Everything"]]) {
    await tab.go(path);
    assert.deepEqual([await tab.page.innerText("h1"), await tab.page.innerText(".tabs [aria-current]")], ["Activity", view]);
  }

  assert.equal(await tab.go("experiments/nope"), 404);
  await tab.see("There is no experiment nope in production.");
  tab.problems.length = 0;
});

test("the code for Java reads whole numbers as integers", async () => {
  for (const [key, value, getter] of [["page-size", "20", "getIntegerValue"], ["ratio", "20.0", "getDoubleValue"], ["rate", "0.5", "getDoubleValue"]]) {
    node.run(`flag create ${key} --variant only=${value}`);
    await tab.go(`connect?flag=${key}`);
    await tab.field("Java").check();
    await tab.see(`${getter}("${key}"`);
  }
});

test("a guardrail on a count is charted as a count", async () => {
  node.run("telemetry configure --period 1s");
  node.run("flag create noisy");
  node.run("flag on noisy --share 50%");
  node.run("guardrail set noisy --metric error:hold-only");

  let visitor = 0;
  await until("a chart", async () => {
    const outcomes = [];
    for (let count = 0; count < 20; count++) {
      const unit = `noisy-${visitor++}`;
      await node.variant("noisy", { targetingKey: unit });
      outcomes.push({ metric: "error", unit });
    }
    await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });
    await tab.go("flags/noisy/guardrails");
    return tab.page.locator("[data-chart]").count();
  });
  assert.doesNotMatch((await tab.page.locator("[data-chart]").first().getAttribute("aria-label")) ?? "", /%/);
  await tab.see(/occurrences in a period/);
});
