// Campaigns with a person's own variants, drafts in their words, and an experiment's title, scale and segments.
import assert from "node:assert/strict";
import { after, beforeEach, test } from "node:test";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { Node, PRODUCTION, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
// A refused form is among the problems that the browser logs.
beforeEach(() => void tab.problems.splice(0));

const get = (method: string, path: string) => node.call(method, { name: `${PRODUCTION}/${path}` });
const campaign = (key: string) => get("CampaignService/GetCampaign", `campaigns/${key}`);
const experiment = (key: string) => get("ExperimentService/GetExperiment", `experiments/${key}`);
const offers = { coupon: "5 EUR for new members", gift: "A gift in your parcel" };

function setOffers(key: string, displayName = ""): Promise<void> {
  return node.setFlag(key, { type: "VALUE_TYPE_STRING", variants: offers, defaultVariant: "coupon", safeVariant: "coupon", displayName });
}

/** The values that the first round tests, once it runs. */
async function firstRound(key: string): Promise<unknown[]> {
  await until("a round", async () => (await campaign(key)).rounds?.length);
  return (await campaign(key)).rounds[0].variants.map(({ value }: { value: unknown }) => value);
}

node.run("metric set purchase --kind proportion --display-name Purchases");

test("a campaign tests the flag's variant and typed texts, and is refused without any", async () => {
  await setOffers("offer", "Welcome offer");
  await tab.go("new/campaigns?flag=offer");
  const gift = tab.page.getByLabel("“A gift in your parcel” (gift)");
  assert(await gift.isChecked());
  await tab.check();

  await gift.uncheck();
  await tab.fill({ "Primary metric": "purchase", Approvals: "6" });
  await tab.press("Start campaign");
  await tab.see("The campaign has nothing to test");
  await tab.fill({ "Your own texts": offers.coupon });
  await tab.press("Start campaign");
  await tab.see("is what users get today");
  assert.deepEqual((await node.call("CampaignService/ListCampaigns", { parent: PRODUCTION })).campaigns ?? [], []);

  await gift.check();
  await tab.fill({ "Your own texts": `Envío gratis\n\n送料無料\n${offers.gift}` });
  await tab.press("Start campaign");
  await tab.see("Campaign started");
  assert.deepEqual(await firstRound("offer"), [offers.gift, "Envío gratis", "送料無料"]);

  await tab.go("campaigns/offer");
  assert.equal(await tab.page.innerText("h1"), "Welcome offer");
  assert.match(await tab.page.innerText("tbody"), /A gift in your parcel\s+gift[^]*Envío gratis/);
  await tab.follow("See the experiment");
  assert.equal(await tab.page.innerText("h1"), "Welcome offer round 1");
  assert.equal(await tab.page.innerText(".heading code"), "offer-round-1");
  await tab.see("“Envío gratis”");
  assert.doesNotMatch(await tab.page.innerText("main"), /own-\S*[0-9a-f]{6}/);
});

test("a campaign that has nothing to test takes variants on its page", async () => {
  await setOffers("banner");
  node.run("campaign create banner --primary-metric purchase");
  await until("the pause", async () => (await campaign("banner")).pausedItself);
  await tab.go("campaigns/banner");
  await tab.see("It has no variant to test. Add variants of your own");
  assert.equal(await tab.page.innerText(".heading .actions > .primary"), "Add variants");

  await tab.confirm("Add variants");
  await tab.see("Choose or enter at least one variant");
  await tab.page.getByLabel("“A gift in your parcel” (gift)").check();
  await tab.fill({ "Your own texts": "Free returns" });
  await tab.press("Add variants");
  await tab.see("Variants added");
  assert.deepEqual(await firstRound("banner"), [offers.gift, "Free returns"]);
});

test("a rejected text no longer waits for a round", async () => {
  await setOffers("teaser");
  await tab.go("new/campaigns?flag=teaser");
  await tab.fill({ "Your own texts": "Two for one", "Generated variants": "own", "Primary metric": "purchase" });
  await tab.press("Start campaign");
  await until("the proposal", async () => (await campaign("teaser")).needsApproval);
  await tab.go("campaigns/teaser");
  await tab.page.locator("[name=rejected][value^=own-two-for-one]").check();
  await tab.press("Approve all but the rejected");
  assert.deepEqual(await firstRound("teaser"), [offers.gift]);
  await tab.go("campaigns/teaser");
  await tab.see("Never tested again");
  assert.doesNotMatch(await tab.page.innerText("main"), /wait for their round/);
});

test("a campaign on a price can test only typed prices", async () => {
  await node.setFlag("fee", { type: "VALUE_TYPE_NUMBER", variants: { today: 20 }, defaultVariant: "today", safeVariant: "today" });
  await tab.go("new/campaigns?flag=fee");
  await tab.fill({ "Your own prices": "18,50", "Generated variants": "own", "Primary metric": "purchase", Approvals: "6" });
  await tab.press("Start campaign");
  await tab.see("The line “18,50” is not a number");
  await tab.fill({ "Your own prices": "18.50\n22" });
  await tab.press("Start campaign");
  assert.deepEqual(await firstRound("fee"), [18.5, 22]);
});

test("a draft keeps the idea in the person's words", async () => {
  const idea = "Show the delivery date on the product page";
  await tab.go("design");
  await tab.fill({ Goal: idea });
  await tab.press("Propose experiments");
  assert.equal(await tab.field("Your idea").inputValue(), idea);
  await tab.check();

  await tab.fill({ "Your idea": `${idea}, as a weekday`, "Metric to improve": "purchase" });
  await tab.press("Create flag and draft");
  await tab.see("Draft created");
  const key = await tab.page.innerText(".heading code");
  const { hypothesis, primaryMetric } = await experiment(key);
  assert.deepEqual([hypothesis, primaryMetric], [`${idea}, as a weekday`, "purchase"]);
  assert.equal((await node.call("MetricService/ListMetrics", { parent: PRODUCTION })).metrics.length, 1);
  assert.equal((await get("FlagService/GetFlag", `flags/${key}`)).description, `${idea}, as a weekday`);
});

test("the form for an experiment takes a metric and a hypothesis from its address", async () => {
  node.run("metric set refund --kind proportion --direction lower");
  await node.setFlag("wizard", { defaultVariant: "off" });
  await tab.go("new/experiments?metric=refund&hypothesis=Fewer+steps");
  await tab.follow("wizard");
  await tab.press("Save as draft");
  await tab.see("Draft created");
  const { primaryMetric, hypothesis } = await experiment("wizard-test");
  assert.deepEqual([primaryMetric, hypothesis], ["refund", "Fewer steps"]);
});

test("a button confirms a segment with a new test, and a phone shows each interval's scale", async () => {
  node.run("history set --on");
  await node.setFlag("cart", { defaultVariant: "off" });
  node.run("experiment run cart --metric purchase --min-duration 0s --share 100%");
  const [exposures, outcomes]: object[][] = [[], []];
  for (const [variant, country, rate] of [["off", "DE", 10], ["off", "FR", 10], ["on", "DE", 40], ["on", "FR", 10]] as const) {
    for (let user = 0; user < 1_000; user++) {
      const unit = `${variant}-${country}-${user}`;
      exposures.push({ experiment: "cart-test", unit, variant, attributes: { country } });
      if (user % 100 < rate) outcomes.push({ metric: "purchase", unit });
    }
  }
  await node.call("FactService/ReportExposures", { environment: PRODUCTION, exposures });
  await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });
  await until("a segment", async () => (await get("Insights/AnalyzeExperiment", "experiments/cart-test")).result.segments?.length);

  await tab.go("experiments/cart-test");
  const scale = tab.page.locator(".axis-ends").first();
  assert(await scale.isHidden());
  await tab.page.setViewportSize(PHONE);
  assert.match(await scale.innerText(), /^-100%\s+0\s+≥ \+100%$/);
  await tab.check();
  await tab.page.setViewportSize(DESKTOP);

  await tab.see("“on” changes Purchases by +30.0 percentage points");
  await tab.confirm("Confirm with a new test");
  await tab.see("The experiment is running");
  const [first, second] = [await experiment("cart-test"), await experiment("cart-test-2")];
  assert.deepEqual([first.state, second.state, second.primaryMetric, second.layer], ["STOPPED", "RUNNING", "purchase", first.layer]);

  const served = async (where: string) => {
    const users = Array.from({ length: 30 }, (_, user) => node.variant("cart", { targetingKey: `new-${user}`, country: where }));
    return [...new Set(await Promise.all(users))].toSorted();
  };
  assert.deepEqual([await served("DE"), await served("FR")], [["off", "on"], ["off"]]);
});
