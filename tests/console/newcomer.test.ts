// What a newcomer meets with two environments and little traffic.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION, until } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
node.run("--environment staging flag create sandbox --here");

const view = () => tab.page.innerText(".tabs[aria-label=Filters] [aria-current]");

async function signIn(token: string): Promise<void> {
  // A live page would reload itself without its session, and interrupt the navigation.
  await tab.page.goto("about:blank");
  await tab.page.context().clearCookies();
  await tab.go("sign-in?with=token");
  await tab.fill({ "Access token": token });
  await tab.press("Sign in with token");
  await tab.see("Sign out");
}

test("a review counts named users whom the sample lacks, and says what the sample covered", async () => {
  const name = `${PRODUCTION}/flags/pay`;
  const assess = (fields: object) =>
    node.call("FlagService/GetFlag", { name }).then((flag) => node.call("ImpactService/AssessImpact", { name, draft: { flag: { ...flag, ...fields } } }));
  const forNobody = { rules: [{ id: "gold", conditions: [{ attribute: "plan", operator: "IN", values: ["gold"] }], variant: "on" }] };
  await node.setFlag("pay", { defaultVariant: "off" });
  for (let user = 0; user < 320; user++) await node.variant("pay", { targetingKey: `visitor-${user}`, plan: "free" });
  await until("the sample", async () => (await assess(forNobody)).riskLevel === "none");

  const overridden = await assess({ forced: { ada: "on", bob: "off" } });
  assert.notEqual(overridden.riskLevel, "none");
  assert(overridden.notes.includes("Named users who get another variant: 1."), overridden.notes.join(" "));

  await tab.go("flags/pay");
  await tab.press("+ Add rule");
  await tab.fill({ Attribute: "plan", Values: "gold" });
  await tab.press("Review changes");
  await tab.see(/None of the \d+ users seen lately gets another variant/);

  await tab.go("flags/pay");
  await tab.press("+ Add rule");
  await tab.press("+ Add segment");
  await tab.see("There is no segment to choose yet");
  const conditions = [{ attribute: "targetingKey", operator: "IN", values: ["ada", "bob", "cy", "di", "ed"] }];
  await node.call("SegmentService/SetSegment", { segment: { name: `${PRODUCTION}/segments/testers`, clauses: [{ conditions }] } });
  await tab.page.evaluate(() => dispatchEvent(new Event("focus")));
  await tab.page.locator("[data-on-return]").waitFor({ state: "detached" });
  await tab.fill({ Segment: "testers" });
  await tab.press("Review changes");
  assert.match(await tab.page.innerText("#review .lead"), /Named users who get another variant: 5\./);
  await tab.press("Save changes");
  await tab.see("Changes saved");
});

test("an archived row shows every environment as archived, and restores the flag", async () => {
  for (const environment of [PRODUCTION, "environments/staging"]) await node.setFlag("old", { name: `${environment}/flags/old` });
  await tab.go("bulk/flags?flag=old&do=archive");
  await tab.press("Archive flag");
  await tab.see("Flag archived in production and staging");
  await tab.go("flags");
  await tab.follow("Archived");
  assert.match(await tab.page.innerText("tbody tr"), /old\s+Archived\s+Archived/);
  await tab.check();
  await tab.follow("Restore");
  await tab.press("Restore flag");
  await tab.see("Flag restored in production and staging");
  assert.equal(await node.variant("old"), "on");
});

test("one application name works in each environment", async () => {
  // A live page would reload itself when authentication begins.
  await tab.go("sign-in?with=token");
  node.token = await node.createToken("admin", "ADMIN");
  await signIn(node.token);
  for (const environment of ["production", "staging"]) {
    await tab.go(`connect?env=${environment}`);
    await tab.fill({ "Application name": "shop" });
    await tab.press("Create token");
    await tab.see(`This is the token of shop in ${environment}`);
  }
  await tab.see("The token is named shop-staging");
  const token = (id: string) => node.call("TokenService/GetToken", { name: `tokens/${id}` });
  assert.deepEqual([(await token("shop")).environments, (await token("shop-staging")).environments], [["production"], ["staging"]]);
});

test("Activity opens on everything, if the reader may see the audit log", async () => {
  await tab.go("activity");
  assert.equal(await view(), "Everything");
  await tab.see("shop-staging");
  await tab.follow("Automatic decisions");
  assert.equal(await view(), "Automatic decisions");

  await signIn(await node.createToken("guest", "VIEW", { environments: ["production"] }));
  await tab.go("activity?env=production");
  assert.equal(await view(), "Automatic decisions");
});
