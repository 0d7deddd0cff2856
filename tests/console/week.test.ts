// A team's week in the console, on three nodes behind nginx, in staging and production. After the nodes have started, no step uses a terminal.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { startCluster } from "./cluster.js";
import { freePort, until } from "./node.js";

const [cluster, browser] = await Promise.all([startCluster(), launch()]);
after(() => browser.close().then(cluster.stop));
const [admin, author, reviewer] = await Promise.all([0, 1, 2].map(() => Tab.open(browser, cluster.url)));
const USERS = Array.from({ length: 600 }, (_, index) => `user-${index}`);
const country = (user: string) => (user.length + Number(user.slice(5))) % 2 === 0 ? "DE" : "US";
let shopToken = "";

async function post(path: string, body: object): Promise<any> {
  const headers = { authorization: `Bearer ${shopToken}`, "content-type": "application/json" };
  return (await fetch(cluster.url + path, { method: "POST", headers, body: JSON.stringify(body) })).json();
}

const evaluate = (flag: string, user: string) =>
  post(`/ofrep/v1/evaluate/flags/${flag}`, { context: { targetingKey: user, country: country(user) } });

async function usersWithOn(flag: string, users = USERS): Promise<string[]> {
  const on = [];
  for (const user of users) if ((await evaluate(flag, user)).variant === "on") on.push(user);
  return on;
}

/** Each node serves a change once it has the entry. */
const everyNodeServes = (flag: string, user: string, variant: string | undefined) =>
  until(`${flag} to serve ${variant}`, async () =>
    (await Promise.all(cluster.nodes.map(() => evaluate(flag, user)))).every((own) => own.variant === variant),
  );

const PASSWORDS = { Password: "a week of releases", "Repeat password": "a week of releases" };

/** The admin invites a person with a single role, who joins in their own tab. */
async function addPerson(tab: Tab, address: string, role: string, further = ""): Promise<void> {
  await admin.go("settings/people");
  await admin.press("Invite");
  await admin.field("Custom").check();
  await admin.field(`${role}:`).check();
  await admin.fill({ "Email or name": address, "Roles in one": further });
  await admin.press("Invite");

  await tab.page.goto(await admin.page.innerText(".secret"));
  await tab.fill(PASSWORDS);
  await tab.press("Set password");
}

async function createFlag(key: string): Promise<void> {
  await author.go("new/flags");
  await author.fill({ Key: key });
  await author.press("Create flag");
  await author.see("Flag created");
}

async function requestApproval(fields: Record<string, string>): Promise<void> {
  await author.fill(fields);
  await author.press("Request approval");
  await author.see("Another person must approve it");
}

async function approve(reason: string): Promise<void> {
  await reviewer.go("inbox");
  await reviewer.check();
  await reviewer.page.locator("article", { hasText: reason }).getByRole("button", { name: "Approve" }).click();
  await reviewer.page.locator("dialog[open] .primary").click();
  await reviewer.see("Change approved");
}

test("the team signs in and requires approvals", async () => {
  await admin.go("settings/people");
  await admin.fill({ "Email or name": "admin@example.com", ...PASSWORDS });
  await admin.press("Create admin");
  await admin.go("environments");
  await admin.confirm("Create environment", { Key: "staging" });
  await addPerson(author, "author@example.com", "Edit");
  await addPerson(reviewer, "reviewer@example.com", "Approve", "edit@staging");
  await admin.go("settings/history");
  await admin.field("Keep events").check();
  await admin.fill({ Location: join(cluster.nodes[0].folder, "shared-history") });
  await admin.press("Save history");
  await admin.see("Settings saved");
  await admin.go("settings");
  await admin.field("Changes to what users get").check();
  await admin.press("Save approvals");
  await admin.see("Settings saved");
});

test("the shop is connected", async () => {
  await createFlag("countdown");
  await admin.go("connect?flag=countdown");
  await admin.see("Waiting for the first evaluation");
  await admin.see(`url: "${cluster.url}"`);
  await admin.fill({ "Application name": "shop" });
  await admin.press("Create token");
  shopToken = await admin.page.innerText(".secret");

  const port = await freePort();
  const shop = spawn("target/shop/bin/python", ["-Bm", "flask", "--app", "tests/shop/app.py", "run", "-p", `${port}`], {
    env: { SHOP_SECRET_KEY: "test", SHOP_FLAGS_URL: cluster.url, FEATUREOPS_TOKEN: shopToken },
    stdio: "ignore",
  });
  try {
    await until("the shop", () => fetch(`http://127.0.0.1:${port}/products/grinder`).then((page) => page.ok, () => false));
    await admin.see("shop is connected");
    await until("the first evaluation", () => admin.page.getByText("First evaluation received").count());
  } finally {
    shop.kill();
  }
});

test("a segment from a file gets the flag once a second person approves", async () => {
  const file = join(cluster.nodes[0].folder, "testers.csv");
  writeFileSync(file, "\ufeffPlan;User ID\r\npro;1001\r\nfree;007\r\n");
  await author.go("new/segments");
  await author.fill({ Key: "testers", "User keys": "ada\n grace \nada" });
  await author.field("Upload a CSV").setInputFiles(file);
  await until("the file", () => author.field("Users to add").inputValue());
  await author.press("Review changes");
  await author.see("2 users to add");
  await author.press("Save changes");
  await author.see("Segment saved");
  await author.go("segments/testers");
  assert.equal(await author.field("User keys").inputValue(), "ada\ngrace");

  await author.go("flags/countdown");
  await author.press("+ Add rule");
  await author.press("+ Add segment");
  await author.fill({ Segment: "testers" });
  await author.press("+ Add percentage");
  await author.fill({ "on ": "10" });
  await author.press("Review changes");
  await author.check();
  await requestApproval({ Reason: "Testers and a tenth" });
  assert.deepEqual(await usersWithOn("countdown", ["1001", ...USERS.slice(0, 60)]), []);

  await approve("Testers and a tenth");
  await everyNodeServes("countdown", "1001", "on");
  assert.deepEqual(await usersWithOn("countdown", ["007", "ada", "grace"]), ["007", "ada", "grace"]);
  const on = await usersWithOn("countdown");
  assert(on.length > 35 && on.length < 90, `${on.length} of 600`);
});

test("the next step is scheduled, and keeps those who have the flag", async () => {
  const before = await usersWithOn("countdown");
  await author.go("flags/countdown");
  await author.expand("on 10%");
  await author.fill({ "on ": "50" });
  await author.press("Review changes");
  await author.expand("Schedule");
  const due = new Date(Date.now() + 15_000);
  await author.field("Apply on").evaluate((field) => field.setAttribute("step", "1"));
  await requestApproval({ Reason: "Half", "Apply on": due.toISOString().slice(0, 19).replace(/:00$/, "") });
  await approve("Half");
  await author.go("flags/countdown");
  await author.see("Timeline");
  assert.deepEqual(await usersWithOn("countdown", USERS.slice(0, 40)), before.filter((user) => USERS.indexOf(user) < 40));

  await until("the schedule", async () => Date.now() > due.getTime() && (await usersWithOn("countdown", USERS.slice(0, 100))).length > 30);
  const on = await usersWithOn("countdown");
  assert(on.length > 250 && on.length < 350, `${on.length} of 600`);
  assert(before.every((user) => on.includes(user)));
});

test("an experiment is read by country, shipped and archived", async () => {
  await author.go("new/metrics");
  await author.fill({ Key: "big-order", Goal: "Higher is better", Event: "purchase" });
  await author.press("+ Add condition");
  await author.fill({ Attribute: "total", Operator: "is at least", Values: "50" });
  await author.press("Create metric");
  await author.see("Metric created");
  await createFlag("free-shipping");
  await author.press("Release");
  await author.field("Experiment").check();
  await author.field("big-order").check();
  await author.fill({ Reason: "Test free shipping" });
  await author.press("Start experiment");
  await author.see("Approval requested");
  await approve("Test free shipping");
  await until("the experiment", async () => (await usersWithOn("free-shipping", ["a", "b", "c", "d", "e", "f"].map((id) => `early-${id}`))).length);

  const on = new Set(await usersWithOn("free-shipping"));
  assert(on.size > 250 && on.size < 350, `${on.size} of 600`);
  const buyers = USERS.filter((user, index) => index % (on.has(user) && country(user) === "DE" ? 1 : 5) === 0);
  const order = (unit: string, total: number) => ({ metric: "purchase", unit, value: 1, attributes: { total } });
  const outcomes = [...buyers.map((user) => order(user, 80)), ...USERS.map((user) => order(user, 5)), { metric: "purchse", unit: "user-1" }];
  await post("/featureops.v1.FactService/ReportOutcomes", { environment: "production", outcomes });
  await author.go("connect/events");
  await author.see("Did you mean");

  const german = USERS.filter((user) => on.has(user) && country(user) === "DE").length;
  await author.go("experiments/free-shipping-test/explore");
  await author.fill({ "Break down by": "country" });
  await until("the breakdown", async () => {
    await author.press("Show");
    return author.page.getByRole("row", { name: new RegExp(`DE on ${german} 100% ${german} converted`) }).count();
  });
  await author.check();

  await author.follow("Result");
  await author.confirm("Ship a variant", { Variant: "on", Reason: "It wins in Germany" });
  await approve("It wins in Germany");
  await everyNodeServes("free-shipping", USERS.find((user) => !on.has(user)) ?? "", "on");
  assert.equal((await usersWithOn("free-shipping")).length, USERS.length);

  await author.go("flags/free-shipping/settings");
  await author.review("Archive flag", "Archive flag", { Reason: "Removed from the code" });
  await approve("Removed from the code");
  await everyNodeServes("free-shipping", "user-1", undefined);
  await admin.go("audit?person=reviewer@example.com");
  await admin.see("reviewer@example.com approved the change");
});

test("a flag is tried in staging by someone who cannot edit production, and then rolled out there", async () => {
  await createFlag("gift-wrap");
  await reviewer.go("flags");
  await reviewer.follow("Turn on gift-wrap in production");
  await reviewer.see("Request approval");
  assert.equal(await reviewer.page.getByRole("button", { name: "Turn on", exact: true }).count(), 0);
  await reviewer.go("flags");
  await reviewer.review("Turn on gift-wrap in staging", "Turn on");
  await reviewer.see("Changes saved");

  await author.go("new/metrics");
  await author.fill({ Key: "failure", Goal: "Lower is better" });
  await author.press("Create metric");
  await author.go("flags/gift-wrap");
  assert.match(await author.page.innerText(".environments"), /staging\s+On\s+production\s+Off/);
  await author.press("Release");
  await author.fill({ "Metric to watch": "failure", Stages: "20, 100", Reason: "Works in staging" });
  await author.press("Start rollout");
  await author.see("Approval requested");
  await approve("Works in staging");
  await until("the first stage", async () => (await usersWithOn("gift-wrap", USERS.slice(0, 60))).length);
  const on = await usersWithOn("gift-wrap");
  assert(on.length > 85 && on.length < 160, `${on.length} of 600`);

  await author.go("flags/gift-wrap");
  await author.press("Pause rollout");
  await admin.go("inbox");
  await admin.see("The rollout of gift-wrap waits");
  await admin.confirm("Cancel rollout");
  await admin.see("Rollout cancelled");
  await everyNodeServes("gift-wrap", on[0], "off");
});

test("the kill switch needs no approval, and a stopped node shows", async () => {
  await admin.go("flags/countdown");
  await admin.confirm("Kill switch", { Reason: "Complaints" });
  await everyNodeServes("countdown", "1001", "off");
  await admin.go("flags/countdown");
  await admin.see("Applied by 3 of 3 nodes");
  await cluster.nodes[2].stop();
  await until("a degraded cluster", async () => {
    await admin.go("cluster");
    return admin.page.getByText("Degraded").count();
  });
  await admin.go("flags/countdown");
  await admin.see("Applied by 2 of 3 nodes");
});
