// The first admin, invitations and passwords, on a node that started empty.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const [admin, ben, visitor] = await Promise.all([0, 1, 2].map(() => Tab.open(browser, node.url)));
const PASSWORD = "correct horse battery";
const BEN = "ben@example.com";

const twice = (password: string) => ({ Password: password, "Repeat password": password });
const rowOf = (name: string) => admin.page.locator("tr", { hasText: name });
const shownLink = () => admin.page.innerText(".secret");

async function invite(name: string): Promise<string> {
  await admin.go("settings/people");
  await admin.confirm("Invite", { "Email or name": name });
  return shownLink();
}

/** Opens a dialog of a person's row, makes a choice in it if one is given, and confirms it. */
async function confirmFor(name: string, button: string, choice?: string): Promise<void> {
  await admin.go("settings/people");
  await rowOf(name).getByRole("button", { name: button }).click();
  if (choice) await admin.field(choice).check();
  await admin.page.locator("dialog[open]").getByRole("button", { name: button }).click();
  await admin.page.waitForLoadState();
}

async function join(tab: Tab, link: string, password: string): Promise<void> {
  await tab.page.goto(link);
  await tab.fill(twice(password));
  await tab.press("Set password");
}

async function signIn(tab: Tab, name: string, password: string): Promise<void> {
  await tab.fill({ "Email or name": name, Password: password });
  await tab.press("Sign in");
}

async function isSignedIn(tab: Tab): Promise<boolean> {
  await tab.go("settings");
  return new URL(tab.page.url()).pathname === "/console/settings";
}

async function assertUnusable(link: string, reason: RegExp): Promise<void> {
  assert.equal((await visitor.page.goto(link))?.status(), 400);
  assert.match(await visitor.page.innerText("[role=alert]"), reason);
  assert.equal(await visitor.page.locator("[type=password]").count(), 0);
}

/** The browser logs a page with an error's status as a problem. */
async function checkRefusal(tab: Tab): Promise<void> {
  tab.problems.length = 0;
  await tab.check();
}

test("the first admin is created from Home, and stays signed in", async () => {
  await admin.go("");
  await admin.follow("Create the first admin");
  await admin.see("need a token");
  await admin.check();

  await admin.fill({ "Email or name": "Ada@Example.com", Password: PASSWORD, "Repeat password": `${PASSWORD}!` });
  await admin.press("Create admin");
  await admin.see("The two passwords differ");
  assert(!(await admin.page.content()).includes(PASSWORD));
  await checkRefusal(admin);

  await admin.fill(twice(PASSWORD));
  await admin.press("Create admin");
  await admin.see("You are signed in as ada@example.com");
  assert.match(await rowOf("ada@example.com").innerText(), /Admin\s+Active/);

  assert(!(await isSignedIn(visitor)));
  await visitor.go("first-admin");
  await visitor.see("Only the first person can do this");
});

test("a new token can be copied, also without the clipboard object of secure pages", async () => {
  await admin.page.context().grantPermissions(["clipboard-read", "clipboard-write"]);
  await admin.go("settings/tokens");
  await admin.press("Create token");
  await admin.field("Admin").check();
  await admin.fill({ Name: "scripts" });
  await admin.press("Create token");
  node.token = await admin.page.innerText(".secret");

  const clipboard = await admin.page.evaluateHandle(() => navigator.clipboard);
  await admin.page.evaluate(() => Object.defineProperty(navigator, "clipboard", { value: undefined }));
  await admin.press("Copy token");
  await admin.see("Copied");
  assert.equal(await clipboard.evaluate((own) => own.readText()), node.token);
});

test("a colleague joins by a link that works once, and gets read access", async () => {
  const link = await invite("Ben@example.com");
  await admin.press("Copy link");
  await admin.see("Copied");
  assert.equal(await admin.page.evaluate(() => navigator.clipboard.readText()), link);
  assert.match(await rowOf(BEN).innerText(), /Viewer\s+Invited/);
  await admin.check();

  // A chat program fetches a link for its preview.
  const preview = await fetch(link);
  assert.deepEqual([preview.status, preview.headers.get("cache-control")], [200, "no-store"]);
  await admin.page.goto(link);
  await admin.see("You are signed in as ada@example.com");

  const referrers: string[] = [];
  ben.page.on("request", (request) => referrers.push(request.headers().referer ?? ""));
  await join(ben, link, BEN);
  assert.match(await ben.page.innerText("[role=alert]"), /name/);
  await checkRefusal(ben);
  await ben.fill(twice(PASSWORD));
  await ben.press("Set password");
  await ben.see(`You are signed in as ${BEN}`);
  assert(referrers.some(Boolean) && referrers.every((referrer) => !referrer.includes("invitation")), `${referrers}`);

  await ben.go("settings/people");
  await ben.see("Only admins manage people");
  assert.deepEqual((await node.call("TokenService/GetToken", { name: "tokens/ben:example.com" })).roles, ["VIEW"]);
  await assertUnusable(link, /does not work/);
  await checkRefusal(visitor);
});

test("a name that is taken keeps its password", async () => {
  await admin.go("settings/people");
  await admin.confirm("Invite", { "Email or name": BEN });
  await admin.see(`The name ${BEN} is taken`);
  assert(await isSignedIn(ben));
});

test("a new role applies to a session at once", async () => {
  await confirmFor(BEN, "Change role", "Editor");
  await admin.see("Role changed");
  assert.match(await rowOf(BEN).innerText(), /Editor\s+Active/);
  await ben.go("new/flags");
  await ben.fill({ Key: "by-ben" });
  await ben.press("Create flag");
  await ben.see("Flag created");
});

test("a wrong password and an unknown name get one answer, and sign-out ends the session on the server", async () => {
  await visitor.go("flags/by-ben");
  const answers = [];
  for (const name of [BEN, "nobody@example.com"]) {
    await signIn(visitor, name, "not the password");
    answers.push(await visitor.page.innerText("[role=alert]"));
    assert(!(await visitor.page.content()).includes("not the password"));
  }
  assert.equal(answers[0], answers[1]);
  await checkRefusal(visitor);

  await signIn(visitor, BEN, PASSWORD);
  assert.equal(new URL(visitor.page.url()).pathname, "/console/flags/by-ben");
  const cookies = await visitor.page.context().cookies();
  await visitor.press("Sign out");
  await visitor.page.context().addCookies(cookies);
  assert.deepEqual([await isSignedIn(visitor), await isSignedIn(ben)], [false, true]);
});

test("a reset ends the session in another browser, and the old password", async () => {
  await confirmFor(BEN, "Reset password");
  const link = await shownLink();
  assert(!(await isSignedIn(ben)));
  await signIn(ben, BEN, PASSWORD);
  await ben.page.getByRole("alert").waitFor();

  await join(ben, link, "another long password");
  assert(await isSignedIn(ben));
});

test("a replaced, a withdrawn and an expired link say that they do not work", async () => {
  const first = await invite("cleo");
  await confirmFor("cleo", "New link");
  const second = await shownLink();
  await assertUnusable(first, /does not work/);
  await confirmFor("cleo", "Withdraw link");
  await admin.see("Link withdrawn");
  await assertUnusable(second, /does not work/);
  await assertUnusable(`${node.url}/console/join`, /incomplete/);

  const { link } = await node.call("AccountService/InvitePerson", { token: { name: "tokens/cleo" }, validSeconds: 1 });
  await until("the link to expire", async () => !(await fetch(node.url + link)).ok);
  await assertUnusable(node.url + link, /expired/);
  // The list goes by cluster time, which advances in steps behind the node's clock.
  await until("the list to show the expiry", async () => {
    await admin.go("settings/people");
    return /Link expired/.test(await rowOf("cleo").innerText());
  });
});

test("an admin resets their own password, and removes a person", async () => {
  await confirmFor("ada@example.com", "Reset password");
  await admin.fill(twice("a newer long password"));
  await admin.press("Set password");
  await confirmFor(BEN, "Remove");
  await admin.see("Person removed");
  assert(!(await isSignedIn(ben)));

  await signIn(ben, "ada@example.com", "a newer long password");
  assert(await isSignedIn(ben));
});

test("a viewer whose address has an apostrophe and a plus sign changes their own password", async () => {
  const [address, chosen] = ["o'brien+flags@example.com", "a password of my own"];
  await join(ben, await invite(address), PASSWORD);
  await ben.see(`You are signed in as ${address}`);
  await visitor.go("password");
  await signIn(visitor, address, PASSWORD);
  await visitor.see("Change your password");

  await ben.follow("Change password");
  const change = async (current: string, repeated: string) => {
    await ben.fill({ "Current password": current, "New password": chosen, "Repeat password": repeated });
    await ben.press("Change password");
  };
  await change(PASSWORD, `${chosen}!`);
  await ben.see("The two passwords differ");
  await change("not the password", chosen);
  await ben.see("The current password is wrong");
  assert.doesNotMatch(await ben.page.content(), new RegExp(`${chosen}|not the password`));
  await checkRefusal(ben);
  assert(await isSignedIn(visitor));

  await change(PASSWORD, chosen);
  await ben.see("Password changed");
  await ben.check();
  assert.deepEqual([await isSignedIn(ben), await isSignedIn(visitor)], [true, false]);
  await signIn(visitor, address, chosen);
  assert(await isSignedIn(visitor));
});

test("every kind of change filters the audit log", async () => {
  await admin.go("activity/all");
  const kinds = await admin.field("Kind of change").locator("option").evaluateAll((all) => all.map((option) => option.getAttribute("value")));
  assert.equal(await admin.go(`activity/all?kind=${kinds.join("+")}`), 200);

  await admin.fill({ "Kind of change": "People and tokens" });
  await admin.press("Filter");
  await admin.see("ada@example.com revoked the access of");
  assert.doesNotMatch(await admin.page.innerText("table"), /by-ben|recorded "/);
});
