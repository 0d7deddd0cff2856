// Two teams and a reviewer share 500 flags, and need no terminal. SCREENSHOTS names a folder for pictures of their pages.
import assert from "node:assert/strict";
import { join } from "node:path";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
await node.importFlags(500);
node.run("environment set staging");
node.run("flag set flag-001 --update --owner Payments");
node.token = await node.createToken("root", "ADMIN");

async function signIn(token: string): Promise<Tab> {
  const tab = await Tab.open(browser, node.url);
  await tab.go("sign-in?with=token");
  await tab.fill({ "Access token": token });
  await tab.press("Sign in with token");
  return tab;
}

const person = async (name: string, ...roles: string[]) => signIn(await node.createToken(name, "MEMBER", { roles: ["MEMBER", ...roles] }));
const [admin, anna, ben, cleo] = [await signIn(node.token), await person("anna", "EDIT"), await person("ben", "APPROVE"), await person("cleo", "EDIT", "APPROVE")];
const keys = (tab: Tab) => tab.page.locator("tbody a.key").allInnerTexts();

async function look(tab: Tab, name: string): Promise<void> {
  await tab.check();
  if (process.env.SCREENSHOTS) await tab.page.screenshot({ path: join(process.env.SCREENSHOTS, `${name}.png`) });
}

test("an admin makes teams, and gives them flags by their owner", async () => {
  await admin.go("settings/teams");
  for (const fields of [{ Name: "pay", Members: "anna", Reviewers: "ben" }, { Name: "search", Members: "cleo", Reviewers: "" }]) {
    await admin.confirm("Create team", fields);
  }
  await admin.confirm("Assign flags by owner", { "Flags without": "Payments", "Go to": "pay" });
  await admin.see("1 flag assigned");
  await admin.go("flags/flag-002/settings");
  await admin.fill({ "Owned by": "search" });
  await admin.press("Save team");
  await admin.go("settings/teams");
  await look(admin, "teams");
  node.run("change policy --require-approval");
});

test("the list opens on a member's own flags, and the others can only be read", async () => {
  await anna.go("new/flags");
  await anna.fill({ Key: "checkout" });
  await anna.press("Create flag");
  await anna.go("flags");
  assert.deepEqual(await keys(anna), ["checkout", "flag-001"]);
  await look(anna, "list");
  await anna.go("flags/flag-002");
  await anna.see("It belongs to the team search");
  assert.equal(await anna.page.getByRole("button", { name: /Release|Kill switch/ }).count(), 0);
  await look(anna, "other-flag");
});

test("a request is discussed and approved within its team, and the audit log tells what happened", async () => {
  await anna.go("flags/checkout");
  await anna.press("Release");
  await anna.field("Share").check();
  await anna.fill({ "Share of users": "50", "First attribute": "country", "First values": "FR" });
  await look(anna, "release");
  await anna.press("Review share");
  await anna.fill({ Reason: "French launch", "Ask to review": "ben" });
  await look(anna, "review");
  await anna.press("Request approval");
  await cleo.go("inbox");
  await cleo.see("Nothing waits for you");
  await cleo.follow("All teams (1)");
  await cleo.page.locator("h2 a.key").click();
  await cleo.fill({ "Your comment": "<b>Search</b> depends on this" });
  await cleo.press("Add comment");
  await cleo.see("<b>Search</b> depends on this");
  await look(cleo, "comment");
  await ben.go("inbox");
  await look(ben, "inbox");
  await ben.confirm("Approve");
  await anna.go("flags/checkout");
  await anna.confirm("Kill switch", { Reason: "Errors" });
  await cleo.go("audit?q=checkout");
  await cleo.see(/Turn on checkout for 50% of users where country is/);
  await look(cleo, "audit");
});
