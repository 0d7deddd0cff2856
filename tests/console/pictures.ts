// Takes the pictures of the README and the manual from the demo: node pictures.js [FOLDER]
import assert from "node:assert/strict";
import { join } from "node:path";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION } from "./node.js";

const [folder = "docs/images"] = process.argv.slice(2);
const [node, browser] = await Promise.all([new Node().startDemo(), launch()]);
const tab = await Tab.open(browser, node.url);

async function take(name: string, path: string, prepare?: () => Promise<unknown>): Promise<void> {
  assert.equal(await tab.go(path), 200, path);
  await tab.settle();
  await prepare?.();
  await tab.page.mouse.move(0, 0);
  await tab.page.waitForTimeout(500);
  await tab.page.screenshot({ path: join(folder, `console-${name}.png`) });
}

await take("home", "");
await take("inbox", "inbox");
await take("flags", "flags");
await take("experiment", "experiments/free-shipping-test");
await take("bandit", "experiments/buy-button-test", () => tab.page.getByText("Share of traffic").evaluate((title) => title.scrollIntoView({ block: "center" })));
await take("rollout", "flags/quick-reorder");
await take("release", "flags/maintenance-mode", () => tab.press("Release"));
await take("create-experiment", "new/experiments?flag=new-checkout", () => tab.field("Purchase rate").check());
await take("incident", "incidents/1");
await take("campaign", "campaigns/checkout-button");
await take("stale", "stale");
await take("memory", "memory");
await take("connect", "connect?flag=new-checkout");
await take("ask", "ask", async () => {
  await tab.fill({ Question: "Enable new-checkout for 10% of users in the US" });
  await tab.press("Ask");
});

const rules = ['email ends_with "@example.com" -> on', 'platform = "android" -> off', 'europe: country in ["DE","FR"] -> sticky on=25%,off=75%'];
node.run("flag set search-ranking --update", ...[...rules, "rest: always -> sticky on=5%,off=95%"].flatMap((rule) => ["--rule", rule]));
await take("review", "flags/search-ranking", async () => {
  await tab.expand(/country is/);
  await tab.fill({ "on ": "50" });
  await tab.press("Review changes");
});

const variations = [{ value: true }, { value: false }];
const clauses = [{ attribute: "country", op: "in", values: ["DE", "AT"] }];
const rollout = { variations: [{ variation: 0, weight: 20_000 }, { variation: 1, weight: 80_000 }] };
const production = { on: true, salt: "3f9c", offVariation: 1, rules: [{ clauses, variation: 0 }], fallthrough: { rollout } };
await tab.go("import");
await tab.fill({ Flags: JSON.stringify({ items: [{ key: "gift-cards", name: "Gift cards", variations, environments: { production } }] }) });
await tab.press("Review import");
await tab.press("Save changes");
await tab.see("Flags imported");
assert.equal((await node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/gift-cards` })).rules.length, 2);
await take("imported", "flags/gift-cards");

assert.deepEqual(tab.problems, []);
await browser.close();
await node.stop();
