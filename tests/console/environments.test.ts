// A flag is one thing across environments. SCREENSHOTS names a folder for pictures of the pages, in four views.
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { Node, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
const name = (environment: string, key: string) => `environments/${environment}/flags/${key}`;
const read = (environment: string, key: string) => node.call("FlagService/GetFlag", { name: name(environment, key) });
const inBoth = (key: string, field: string) => Promise.all(["production", "staging"].map(async (id) => (await read(id, key))[field]));
const box = (environment: string) => tab.page.getByRole("checkbox", { name: new RegExp(`^${environment}`) });

async function look(picture: string): Promise<void> {
  await tab.check();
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

async function openReview(link: string): Promise<void> {
  await tab.follow(link);
  await tab.page.locator("#review").waitFor();
}

test("a new environment starts with every flag off, and says what stayed behind", async () => {
  await node.setFlag("cart", { owner: "shop", forced: { ada: "off" } });
  await node.setFlag("old-banner", { owner: "web" });
  await node.setFlag("old-menu", { owner: "web", prerequisites: [{ flag: "old-banner", variants: ["on"] }] });
  await tab.go("environments");
  await tab.press("Create environment");
  await tab.fill({ Key: "staging" });
  await look("create");
  await tab.press("Create environment");
  await tab.see("staging starts with 3 flags, turned off");
  await tab.see("The named users of 1 flag: cart");
  await look("created");
  assert.deepEqual(await inBoth("cart", "disabled"), [false, true]);

  await node.setFlag("later");
  await tab.go("environments?env=staging");
  await tab.review("Copy missing flags from production", "Save changes");
  await tab.see("Flags copied");
  assert.deepEqual(await inBoth("later", "disabled"), [false, true]);
});

test("a column of Compare has only its own rules, and a copy brings named users", async () => {
  node.run("--environment staging flag on cart --for", 'country = "DE"');
  await tab.go("flags/cart/environments?env=staging");
  const column = (id: string) => tab.page.locator("section.card", { has: tab.page.getByRole("heading", { name: id, exact: true }) }).innerText();
  assert.match(await column("staging"), /"DE"/);
  assert.doesNotMatch(await column("production"), /"DE"/);
  await look("compare");

  await tab.follow("Copy from production");
  await tab.follow("Leave named users behind");
  await tab.see("Not copied: 1 named user");
  await tab.follow("Copy named users too");
  await look("copy");
  await tab.press("Save changes");
  await tab.see("Flag copied");
  assert.deepEqual((await read("staging", "cart")).forced, { ada: "off" });
});

test("only the edited labels change everywhere, unless an environment is unticked", async () => {
  node.run("--environment staging flag set cart --update --description Trial --tag qa");
  await tab.go("flags/cart/settings");
  await tab.fill({ Owner: "payments", Tags: "checkout" });
  await tab.press("Review changes");
  await tab.see("Changes the owner and tags.");
  await look("labels");
  await tab.press("Save changes");
  await tab.see("Changes saved in production. Labels saved in staging");
  assert.deepEqual(await inBoth("cart", "owner"), ["payments", "payments"]);
  assert.deepEqual(await inBoth("cart", "tags"), [["checkout"], ["qa", "checkout"]]);

  await tab.fill({ Description: "Basket" });
  await tab.press("Review changes");
  await box("staging").uncheck();
  await tab.press("Save changes");
  await tab.see("Left as it is in staging");
  assert.deepEqual(await inBoth("cart", "description"), ["Basket", "Trial"]);
});

test("an owner's unused flags are archived from Stale flags, and restored, in every environment", async () => {
  await tab.go("stale");
  await tab.fill({ Owner: "web" });
  await tab.page.waitForURL(/owner=web/);
  assert.deepEqual((await tab.page.locator("tbody a.key").allInnerTexts()).sort(), ["old-banner", "old-menu"]);
  for (const key of ["old-banner", "old-menu"]) await tab.field(`Select ${key}`).check();
  await look("stale");
  await tab.press("Archive");
  await tab.press("Archive flags");
  await tab.see("Flags archived in production and staging");
  assert.deepEqual(await inBoth("old-banner", "archived"), [true, true]);

  await tab.follow("Archived flags");
  for (const key of ["old-banner", "old-menu"]) await tab.field(`Select ${key}`).check();
  await tab.press("Restore");
  await tab.press("Restore flags");
  await tab.see("Flags restored in production and staging");
  assert.deepEqual(await inBoth("old-menu", "archived"), [false, false]);
  assert.deepEqual(await inBoth("old-menu", "disabled"), [false, true]);
});

test("a flag that comes into use elsewhere is not archived there unseen", async () => {
  await tab.go("stale/cart?env=staging");
  await openReview("Archive flag");
  await node.variant("cart");
  const usage = () => node.call("UsageService/GetFlagUsage", { name: name("production", "cart") });
  await until("the evaluation is counted", async () => Number((await usage()).evaluations) > 0);
  await tab.press("Archive flag");
  await tab.see("Nothing was saved");
  await tab.see("Still in use in production");
  assert.equal(await box("production").isChecked(), false);

  await tab.go("stale/cart?env=staging");
  await openReview("Archive flag");
  await look("in-use");
  await tab.press("Archive flag");
  await tab.see("Flag archived in staging. Left as it is in production");
  assert.deepEqual(await inBoth("cart", "archived"), [false, true]);
  await openReview("Restore");
  await look("restore");
  await tab.press("Restore flag");
  await tab.see("Flag restored in staging");
});

test("each environment answers for itself: done, requested or refused", async () => {
  node.run("environment set dev --copy-flags-from production");
  node.run("--environment dev trip later --reason Errors");
  node.token = await node.createToken("root", "ADMIN");
  node.run("change policy --require-approval");
  await tab.go("sign-in?with=token");
  await tab.fill({ "Access token": node.token });
  await tab.press("Sign in with token");

  await tab.go("bulk/flags?do=archive&flag=later&flag=old-menu&flag=cart");
  await tab.see("No flag changes there, because of later.");
  await tab.go("flags/later/settings");
  await openReview("Archive flag");
  await tab.see("Waits for another person's approval");
  assert(await box("dev").isDisabled());
  await look("mixed");
  await tab.press("Archive flag");
  await tab.see("Open the request");
  assert.match(await tab.page.innerText("main tbody"), /production\s+Approval requested[^]*dev\s+Refused\s+\S[^]*staging\s+Archived/);
  await look("answer");
  assert.deepEqual(await inBoth("later", "archived"), [false, true]);
});
