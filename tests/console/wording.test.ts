// What reviews, dialogs and notes say. SCREENSHOTS names a folder for pictures of the pages, in four views.
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { Node, PRODUCTION, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
const main = async () => (await tab.page.textContent("main")) ?? "";

async function look(picture: string): Promise<void> {
  if (!process.env.SCREENSHOTS) return;
  for (const viewport of [PHONE, DESKTOP]) {
    for (const colorScheme of ["dark", "light"] as const) {
      await tab.page.setViewportSize(viewport);
      await tab.page.emulateMedia({ colorScheme, reducedMotion: "reduce" });
      await tab.page.screenshot({ path: join(process.env.SCREENSHOTS, `${picture}-${viewport.width}-${colorScheme}.png`), fullPage: true });
      await tab.check();
    }
  }
}

node.run("environment set staging");

test("a copy onto a flag that is off warns only of the rules that it removes, and numbers unnamed rules", async () => {
  const rule = (id: string, country: string) => ({ id, conditions: [{ attribute: "country", operator: "EQUALS", values: [country] }], variant: "on" });
  const inStaging = (rules: object[]) =>
    node.setFlag("cart", { name: "environments/staging/flags/cart", defaultVariant: "off", disabled: true, rules });
  const review = async () => {
    await tab.go("flags/cart/environments?env=staging");
    await tab.follow("Copy from production");
    await tab.page.locator("#review").waitFor();
    return main();
  };
  await node.setFlag("cart", { defaultVariant: "off", rules: [rule("rule-1", "DE")] });

  await inStaging([rule("rule-1", "FR")]);
  const updated = await review();
  assert.match(updated, /Rule 1: if country is "DE"/);
  assert.doesNotMatch(updated, /removes|rule-1/);
  await look("copy");

  await inStaging([rule("rule-1", "FR"), rule("rule-2", "NL")]);
  assert.match(await review(), /removes 1 rule that it kept: if country is "NL"/);
});

test("the review of labels says that a change with an end stays in its environment", async () => {
  await tab.go("flags/cart/settings");
  await tab.fill({ Owner: "web" });
  await tab.press("Review changes");
  await tab.see("If you set a time to take it back, the change applies only in production.");
  await look("labels");
});

test("the editor counts the suggested values that it leaves out", async () => {
  await until("the sample", async () => {
    for (let user = 0; user < 60; user++) await node.variant("cart", { targetingKey: `user-${user}`, country: `C${user % 15}` });
    await tab.go("flags/cart");
    return (await main()).includes("+ C1");
  });
  await until("all values", () => tab.page.reload().then(async () => /3 more/.test(await main())));
  assert.equal(await tab.page.locator("button[data-suggest]").count(), 12);
  await tab.expand("country");
  await look("suggestions");
});

test("the stale page explains its chances in plain words", async () => {
  await tab.go("stale");
  await tab.see("The chance that removal is safe is a general estimate");
  await look("stale");
});

test("the kill switch marks its reason as required, and keeps its name on a paused campaign", async () => {
  node.run("metric set purchase --kind proportion --display-name Purchases");
  await node.setFlag("offer", { type: "VALUE_TYPE_STRING", variants: { a: "Coupon", b: "Gift" }, defaultVariant: "a", safeVariant: "a" });
  node.run("campaign create offer --primary-metric purchase --no-generation --idea b");
  const campaign = () => node.call("CampaignService/GetCampaign", { name: `${PRODUCTION}/campaigns/offer` });
  await until("a round", async () => (await campaign()).rounds?.length);
  for (const path of ["experiments", "experiments/offer-round-1"]) {
    await tab.go(path);
    await tab.see("A new variant improves Purchases.");
  }

  await tab.go("flags/offer");
  await tab.press("Kill switch");
  await tab.see("Reason (required)");
  await look("kill-switch");
  await tab.fill({ Reason: "The breaker's flag is tripped" });
  await tab.press("Kill switch");

  await until("the pause", async () => (await campaign()).state === "PAUSED");
  await tab.go("campaigns/offer");
  await tab.see("The flag is stopped by the kill switch or a rollback: The breaker's flag is tripped");
});
