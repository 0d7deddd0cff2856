// Twenty tasks of a team's first day, in order, on one node that starts empty. Only the console's address and an
// invitation link are typed. The API is used only to check what each task did.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const [ada, ben] = await Promise.all([0, 1].map(() => Tab.open(browser, node.url)));
const ADA = "ada@example.com";
const BEN = "ben@example.com";
const PASSWORD = { Password: "correct horse battery", "Repeat password": "correct horse battery" };
const CROWD = Array.from({ length: 300 }, (_, index) => `user-${index}`);
const main = ada.page.getByRole("main");
let firstTenth: string[] = [];
let shopToken = "";

async function variant(flag: string, context: object = {}, environment = "production"): Promise<string> {
  const request = { environment, flag, context: { targetingKey: "user-1", ...context } };
  return (await node.call("EvaluationService/Evaluate", request)).variant;
}

async function usersWith(flag: string, wanted: string[]): Promise<string[][]> {
  const served: string[] = [];
  for (const targetingKey of CROWD) served.push(await variant(flag, { targetingKey }));
  return wanted.map((one) => CROWD.filter((_, index) => served[index] === one));
}

/** A flag's buckets differ between nodes, so a share may be five standard deviations off. */
function assertShare(users: string[], share: number): void {
  const deviation = Math.sqrt(CROWD.length * share * (1 - share));
  assert(Math.abs(users.length - CROWD.length * share) < 5 * deviation, `${users.length} of ${CROWD.length} is not ${share}`);
}

const stored = (key: string, environment = "production") =>
  node.call("FlagService/GetFlag", { name: `environments/${environment}/flags/${key}` });

/** Follows one link after another. */
async function visit(tab: Tab, ...links: string[]): Promise<void> {
  for (const link of links) await tab.follow(link);
}

async function createFlag(key: string): Promise<void> {
  await visit(ada, "Flags", "Create flag");
  await ada.fill({ Key: key });
  await ada.press("Create flag");
  await ada.see("Flag created");
}

async function save(notice = "Changes saved"): Promise<void> {
  await ada.press("Review changes");
  await ada.press("Save changes");
  await ada.see(notice);
}

async function release(key: string, percent: string): Promise<void> {
  await visit(ada, "Flags", key);
  await ada.press("Release");
  await ada.page.getByRole("radio", { name: /^Share/ }).check();
  await ada.fill({ "Share of users": percent });
  await ada.press("Review share");
  await ada.page.locator("#review").getByRole("button", { name: "Release" }).click();
  await ada.see("Changes saved");
}

/** Presses a Copy button, and returns what the user can then paste. */
async function copy(noun: string): Promise<string> {
  await ada.page.evaluate(() => navigator.clipboard.writeText(""));
  await ada.page.getByRole("button", { name: new RegExp(`^Cop(y|ied) ${noun}$`) }).click();
  const paste = () => ada.page.evaluate(() => navigator.clipboard.readText());
  await until(`the copied ${noun}`, paste);
  return paste();
}

const cardOf = (title: string) => main.locator("section", { has: ada.page.getByRole("heading", { name: title, exact: true }) });

test("before the tasks: Home leads to the first admin", async () => {
  await ada.page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await ada.page.goto(`${node.url}/console/`);
  assert.deepEqual(await main.getByRole("heading", { level: 2 }).allInnerTexts(), ["Get started"]);
  await ada.follow("Create the first admin");
  await ada.fill({ "Email or name": ADA, ...PASSWORD });
  await ada.press("Create admin");
  await ada.see(`You are signed in as ${ADA}`);

  await visit(ada, "Connect an app", "Tokens");
  await ada.press("Create token");
  await ada.field("Admin").check();
  await ada.fill({ Name: "checks" });
  await ada.press("Create token");
  node.token = await copy("token");
});

test("1. create a flag", async () => {
  await createFlag("wallet");
  assert.equal(await variant("wallet"), "off");
});

test("2. turn it on", async () => {
  await ada.review("Turn on wallet in production", "Turn on");
  await ada.see("Changes saved");
  assert.equal(await variant("wallet"), "on");
});

test("3. target by country", async () => {
  await createFlag("checkout");
  await ada.press("+ Add rule");
  await ada.fill({ Attribute: "country", Values: "US, CA" });
  await save();
  const served = await Promise.all(["US", "CA", "DE"].map((country) => variant("checkout", { country })));
  assert.deepEqual(served, ["on", "on", "off"]);
});

test("4. add named users", async () => {
  await ada.press("+ Override users");
  await ada.fill({ "Always on": "grace, linus" });
  await ada.press("Review changes");
  await ada.see("Named users who get another variant: 2, or fewer if a rule already gives them that variant.");
  await ada.press("Save changes");
  await ada.see("Changes saved");
  const served = await Promise.all(["grace", "linus", "ken"].map((targetingKey) => variant("checkout", { targetingKey })));
  assert.deepEqual(served, ["on", "on", "off"]);
});

test("5. serve 10%, then 50%", async () => {
  await createFlag("search");
  await release("search", "10");
  [firstTenth] = await usersWith("search", ["on"]);
  assertShare(firstTenth, 0.1);

  await release("search", "50");
  const [half] = await usersWith("search", ["on"]);
  assertShare(half, 0.5);
  assert.deepEqual(firstTenth.filter((user) => !half.includes(user)), []);

  await ada.follow("Home");
  assert.match(await cardOf("Partly released").innerText(), /search[^]*50% of users[^]*checkout[^]*country/);
});

test("6. use a segment in a rule", async () => {
  await visit(ada, "Flags", "Segments", "Create segment");
  await ada.fill({ Key: "staff" });
  if (!(await ada.field("Attribute").count())) await ada.press("+ Add a group of conditions");
  await ada.fill({ Attribute: "email", Operator: "ends with", Values: "@example.com" });
  await save("Segment saved");

  await createFlag("reports");
  await ada.press("+ Add rule");
  await ada.press("+ Add segment");
  await ada.fill({ Segment: "staff" });
  await save();
  const served = await Promise.all([BEN, "eve@elsewhere.example"].map((email) => variant("reports", { email })));
  assert.deepEqual(served, ["on", "off"]);
});

test("7. split between three text variants", async () => {
  const shares = { plain: 25, bold: 50, urgent: 25 };
  await visit(ada, "Flags", "Create flag");
  await ada.fill({ Key: "headline", Type: "String" });
  await ada.press("+ Add variant");
  for (const [index, name] of Object.keys(shares).entries()) {
    await ada.page.getByLabel("Variant name").nth(index).fill(name);
    await ada.page.getByLabel("Variant value").nth(index).fill(`The ${name} text`);
  }
  await ada.press("Create flag");
  await ada.see("Flag created");

  await ada.press("+ Add percentage");
  for (const [name, share] of Object.entries(shares)) await ada.fill({ [name]: `${share}` });
  await ada.see("Total: 100%");
  await save();

  const { rules, variants } = await stored("headline");
  const weights = rules[0].split.variants.map((part: any) => [part.variant, part.weightBasisPoints / 100]);
  assert.deepEqual(Object.fromEntries(weights), shares);
  assert.equal(variants.bold, "The bold text");
  const groups = await usersWith("headline", Object.keys(shares));
  for (const [index, share] of Object.values(shares).entries()) assertShare(groups[index], share / 100);
});

test("8. add a second environment", async () => {
  await ada.follow("Environments");
  await ada.confirm("Create environment", { Key: "staging" });
  await ada.see("Open the flags of staging");
  const { flags } = await node.call("FlagService/ListFlags", { parent: "environments/staging" });
  assert.equal(flags.length, 5);
  assert.notEqual(await variant("wallet", {}, "staging"), "on");
  assert.equal(await variant("wallet"), "on");
});

test("9. copy a flag's rules across", async () => {
  await visit(ada, "Flags", "checkout", "Compare and copy", "Copy to staging");
  await ada.see("2 named users");
  await ada.press("Save changes");
  await ada.see("Flag copied");
  const users = [{ country: "US" }, { country: "DE" }, { targetingKey: "grace" }];
  assert.deepEqual(await Promise.all(users.map((user) => variant("checkout", user, "staging"))), ["on", "off", "on"]);
});

test("10. test what a user gets", async () => {
  await visit(ada, "Flags", "checkout", "production", "Test a user");
  await ada.fill({ "User key": "ken", Attributes: "country = CA" });
  await ada.press("Explain");
  await ada.see(`This user gets ${await variant("checkout", { targetingKey: "ken", country: "CA" })}`);
  await ada.see("Rule 1 matches");

  await ada.fill({ "User key": "grace", Attributes: "" });
  await ada.press("Explain");
  await ada.see("The user has an override");
  assert.doesNotMatch(await main.innerText(), /if they have no|may get another variant/);
});

test("11. find who changed what", async () => {
  await ada.follow("Home");
  const change = cardOf("Recent changes").getByRole("listitem").filter({ hasText: "Create the flag headline" });
  assert.match(await change.innerText(), new RegExp(`By ${ADA}\\s+(just now|.* ago)`));

  await ada.go("activity");
  await ada.see("together with environment staging");

  await visit(ada, "Flags", "search", "History");
  const { versions } = await node.call("FlagService/ListFlagVersions", { name: `${PRODUCTION}/flags/search` });
  const entries = await main.getByRole("listitem").filter({ hasText: /Version \d/ }).allInnerTexts();
  assert.equal(entries.length, versions.length);
  assert.match(entries[0], new RegExp(`${ADA}[^]*50%`));
});

test("12. undo a change", async () => {
  await ada.confirm("Revert to version 2");
  await ada.see("Version 4");
  const [few] = await usersWith("search", ["on"]);
  assert.deepEqual(few, firstTenth);
});

test("13. invite a colleague", async () => {
  await ada.follow("People");
  await ada.press("Invite");
  await ada.fill({ "Email or name": BEN });
  await ada.field("Editor").check();
  await ada.press("Invite");
  await ben.page.goto(await copy("link"));
  await ben.fill(PASSWORD);
  await ben.press("Set password");
  await ben.see(`You are signed in as ${BEN}`);

  await ben.follow("Create flag");
  await ben.fill({ Key: "old-banner" });
  await ben.press("Create flag");
  await ben.see("Flag created");
  const { versions } = await node.call("FlagService/ListFlagVersions", { name: `${PRODUCTION}/flags/old-banner` });
  assert.equal(versions[0].principal.id, "ben:example.com");
});

test("14. give a colleague read access", async () => {
  await ada.follow("People");
  await main.getByRole("row", { name: BEN }).getByRole("button", { name: "Change role" }).click();
  await ada.field("Viewer").check();
  await ada.page.getByRole("dialog").getByRole("button", { name: "Change role" }).click();
  await ada.see("Role changed");
  assert.deepEqual((await node.call("TokenService/GetToken", { name: "tokens/ben:example.com" })).roles, ["VIEW"]);

  await visit(ben, "Flags", "checkout");
  await ben.see("country");
  assert.equal(await ben.page.getByRole("button", { name: /Release|Kill switch|Add rule/ }).count(), 0);
});

test("15. give an application a key", async () => {
  await visit(ada, "Flags", "checkout", "Code");
  await ada.page.getByRole("radio", { name: "Python" }).check();
  await ada.fill({ "Application name": "shop" });
  await ada.press("Create token");
  shopToken = await copy("token");
  const { roles, environments } = await node.call("TokenService/GetToken", { name: "tokens/shop" });
  assert.deepEqual([roles, environments], [["EVALUATE", "TRACK"], ["production"]]);
  await ada.see("Waiting for shop");
});

test("16. connect a Node.js application", async () => {
  await ada.page.getByRole("radio", { name: "Node.js" }).check();
  assert.equal(await copy("token"), shopToken);

  // The SDK's own tests run the guide's command. Here the package is linked as they installed it.
  assert(readFileSync("docs/guides/sdks.md", "utf8").includes(`\n${await copy("installation")}\n`));
  const project = join(node.folder, "shop");
  mkdirSync(project);
  symlinkSync(resolve("target/sdk/node_modules"), join(project, "node_modules"));

  await ada.see("app.mjs");
  writeFileSync(join(project, "app.mjs"), await copy("code"));
  const options = { cwd: project, env: { PATH: process.env.PATH }, timeout: 60_000 };
  const { stdout } = await promisify(execFile)("sh", ["-c", await copy("command")], options);
  assert.equal(stdout, "true\n");
});

test("17. see that it is connected", async () => {
  await ada.see("shop is connected");
  await ada.see("First evaluation received");
  assert.equal(await copy("token"), shopToken);

  await ada.follow("Connected apps");
  assert.match(await main.getByRole("row", { name: /^shop/ }).innerText(), /featureops-node/);
  const { applications } = await node.call("UsageService/ListApplications", { parent: PRODUCTION });
  assert(applications.some(({ name, token }: any) => name === "shop" && token === "shop"));
});

test("18. search for a flag", async () => {
  await ada.follow("Flags");
  await main.getByRole("searchbox").fill("head");
  await ada.page.keyboard.press("Enter");
  await ada.see("1 matching flag in production");
  assert.deepEqual(await main.getByRole("row").getByRole("link", { name: /^[\w-]+$/ }).allInnerTexts(), ["headline"]);

  await ada.page.locator(".ask [name=text]").fill("headl");
  await ada.page.keyboard.press("Enter");
  await ada.page.waitForURL(/flags\/headline/);
});

test("19. find an unused flag, archive it and restore it", async () => {
  const isArchived = () => Promise.all(["production", "staging"].map(async (id) => (await stored("old-banner", id)).archived));
  await ada.follow("Flags");
  await main.getByLabel("Order").selectOption("Least used");
  await ada.page.waitForURL(/sort=3/);
  const first = main.getByRole("row").nth(1);
  assert.match(await first.innerText(), /^\s*old-banner[^]*None/);

  await first.getByRole("checkbox").check();
  await ada.press("Archive");
  await ada.page.getByRole("dialog").getByRole("button", { name: /^Archive/ }).click();
  await ada.see(/archived/i);
  assert.deepEqual(await isArchived(), [true, true]);

  await visit(ada, "Flags", "Archived", "old-banner", "Restore");
  await ada.page.getByRole("dialog").getByRole("button", { name: /^Restore/ }).click();
  await ada.see(/restored/i);
  assert.deepEqual(await isArchived(), [false, false]);
  assert.equal(await variant("old-banner"), "off");
});

test("20. use the kill switch, and undo it", async () => {
  await visit(ada, "Flags", "wallet");
  await ada.confirm("Kill switch", { Reason: "Payments fail" });
  await ada.see("The kill switch is on");
  assert.equal(await variant("wallet"), "off");

  await ada.confirm("Undo kill switch", { Reason: "Fixed" });
  await ada.see("The kill switch is off");
  assert.equal(await variant("wallet"), "on");
});

test("after the tasks: Home has no empty card, and no page had an error", async () => {
  await ada.follow("Home");
  assert.deepEqual(await main.getByRole("heading", { level: 2 }).allInnerTexts(), ["Partly released", "Recent changes"]);
  await ada.check();
  assert.deepEqual(ben.problems, []);
});
