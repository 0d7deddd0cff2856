// A launch in three steps with an end, while colleagues edit the flag. SCREENSHOTS names a folder for pictures of its pages.
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
node.run("environment set staging");
node.run("flag create sale");
const tab = await Tab.open(browser, node.url, true, "Europe/Berlin");
const YEAR = new Date().getFullYear() + 1;
const day = (date: number) => `${YEAR}-03-${date}T09:00`;
const steps = () => tab.page.locator("main .timeline > li");

async function look(name: string): Promise<void> {
  await tab.check();
  if (process.env.SCREENSHOTS) await tab.page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`), fullPage: true });
}

async function assertTimeline(firstDay: number, others: RegExp): Promise<void> {
  await tab.go("flags/sale");
  const texts = (await steps().allInnerTexts()).slice(1);
  assert.equal(texts.length, 4);
  [/"DE".*: 10% on/, /"DE".*: 50% on/, /"DE".*: 100% on/, /End the release/].forEach((expected, index) => {
    for (const pattern of [expected, others, new RegExp(`Mar ${firstDay + index}`)]) assert.match(texts[index], pattern);
  });
  assert.doesNotMatch(texts[3], /If country is "DE"/);
}

test("a launch survives an edit and a copy from staging, and is postponed by a week", async () => {
  for (const [index, share] of ["10", "50", "100"].entries()) {
    await tab.go("flags/sale");
    await tab.press("Release");
    await tab.field("Share").check();
    await tab.fill({ "Share of users": share, "First attribute": "country", "First values": "DE" });
    await tab.press("Review share");
    await tab.expand("Schedule");
    await tab.fill({ "Apply on": day(10 + index), "Take it back on": index === 0 ? day(13) : "" });
    if (index === 2) await look("launch-review");
    await tab.press("Release");
    await tab.see("Change scheduled");
  }
  node.run("flag on sale --for", 'plan = "staff"');
  await assertTimeline(10, /"staff".*: 100% on/);
  node.run("--environment staging flag on sale --share 20% --for", 'country = "FR"');
  node.run("environment promote --from staging --to production --flag sale");
  await assertTimeline(10, /"FR": 20% on/);

  await steps().nth(1).getByRole("link", { name: "Open request" }).click();
  await tab.see('Turn on sale for 10% of users where country is "DE", for a limited time');
  await tab.press("Amend");
  await tab.fill({ "Apply on": day(17), "Take it back on": day(20) });
  await tab.field("Move my 2 later steps").check();
  await look("launch-amend");
  await tab.press("Amend");
  await tab.see("Request amended");
  await look("launch-request");
  await assertTimeline(17, /"FR": 20% on/);
  await look("launch-timeline");
});

test("a rejected edit of the rules opens in the editor, and keeps its name", async () => {
  node.run("flag create banner");
  await tab.go("flags/banner");
  await tab.press("+ Add rule");
  await tab.fill({ Attribute: "country", Values: "AT" });
  await tab.press("Review changes");
  await tab.expand("Schedule");
  await tab.field("Ask another person").check();
  await tab.fill({ Reason: "See https://tickets.example.com/7." });
  await tab.press("Save changes");
  await tab.page.getByRole("link", { name: "https://tickets.example.com/7", exact: true }).waitFor();
  const requests = async () => (await node.call("ChangeService/ListChanges", { parent: PRODUCTION, flag: "banner", state: "PENDING" })).changes;
  const [{ name }] = await requests();
  node.run(`--principal human:reviewer change reject ${name}`);

  await tab.page.reload();
  await tab.follow("Edit its content");
  await tab.expand("AT");
  await tab.fill({ Values: "CH" });
  await tab.press("Review changes");
  await look("amend-rules");
  await tab.press("Save changes");
  await tab.see("Approval requested");
  const [amended] = await requests();
  assert.equal(amended.name, name);
  assert.match(amended.review.summary, /"CH"/);
});

test("the editor moves the end of a running edit", async () => {
  await node.setFlag("menu", { type: "VALUE_TYPE_STRING", variants: { soup: "Leek" }, defaultVariant: "soup", safeVariant: "soup" });
  await tab.go("flags/menu/settings");
  await tab.fill({ "Variant value": "Bisque" });
  await tab.press("Review changes");
  await tab.expand("Schedule");
  await tab.fill({ "Take it back on": day(10) });
  await tab.press("Save changes");
  await tab.see("Changes saved");

  await tab.press("Move the end");
  await tab.fill({ "Take it back on": day(20) });
  await tab.see("Move the end of the timed change of menu");
  await look("move-end");
  await tab.press("Save changes");
  await tab.see("End moved");

  await tab.go("flags/menu");
  const [, end, ...others] = await steps().allInnerTexts();
  assert.match(end, /soup becomes "Leek".*Mar 20/s);
  assert.deepEqual(others, []);
});
