// What people type into the rule editor and its neighbours, and who then gets the flag.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);

async function open(key: string, fields: object = {}): Promise<void> {
  await node.setFlag(key, { defaultVariant: "off", ...fields });
  await tab.go(`flags/${key}`);
}

async function save(notice = "Changes saved"): Promise<void> {
  await tab.press("Review changes");
  await tab.press("Save changes");
  await tab.see(notice);
}

for (const [attribute, operator, values, chip, matching, other] of [
  ["email", "ends with", "@one.example, @two.example", /^@two.example$/, "x@two.example", "x@three.example"],
  ["targetingKey", "is not one of", "2001\n2002\n", "2002 text", "2003", "2001"],
  ["seats", "equals", "5, 6", "6 text or number", 6, 7],
  ["appVersion", "is at least", "3.10", "3.10.0 version", "3.11.2", "3.9.0"],
  ["joined", "is less than", "2025-03-01", "2025-03-01 date", "2025-02-28T23:59:00Z", "2025-03-01"],
] as const) {
  test(`${attribute} ${operator} ${JSON.stringify(values)}`, async () => {
    await open(attribute);
    await tab.press("+ Add rule");
    await tab.fill({ Attribute: attribute, Operator: operator, Values: values });
    await tab.see(chip);
    await save();
    assert.equal(await node.variant(attribute, { [attribute]: matching }), "on");
    assert.equal(await node.variant(attribute, { [attribute]: other }), "off");
    await tab.seeUnedited();
  });
}

test("an unreachable rule is marked, and off keeps the rules", async () => {
  await open("ordered");
  await tab.press("+ Add percentage");
  await tab.press("+ Add rule");
  await tab.fill({ Attribute: "staff", Values: "true" });
  await save();
  assert.equal(await node.variant("ordered", { staff: true }), "on");
  await tab.expand(/^2/);
  await tab.press("Move up");
  await tab.see("Never matches");
  await tab.follow("Discard");
  await tab.review("Turn off ordered in production", "Turn off");
  await tab.see("Gets, once turned on");
  assert.equal(await node.variant("ordered", { staff: true }), "off");
  await tab.review("Turn on ordered in production", "Turn on");
  await tab.page.getByText("Gets, once turned on").waitFor({ state: "detached" });
  assert.equal(await node.variant("ordered", { staff: true }), "on");
});

test("an error stands beside its field", async () => {
  await open("faulty");
  await tab.press("+ Add rule");
  await tab.fill({ Attribute: "plan" });
  await tab.press("Review changes");
  assert.equal(await tab.field("Values").getAttribute("aria-invalid"), "true");
  assert.match(await tab.page.innerText(".condition .invalid"), /^Enter a value/);
});

test("overrides and prerequisites are edited on the flag", async () => {
  await node.setFlag("base", { defaultVariant: "off", forced: { allowed: "on" } });
  await open("dependent", { rules: [{ id: "all", variant: "on" }] });
  await tab.press("+ Override users");
  await tab.fill({ "Always on": "4711" });
  await tab.press("+ Add prerequisite");
  await tab.fill({ "Required flag": "base" });
  await save();
  const variants = await Promise.all(["4711", "allowed", "other"].map((targetingKey) => node.variant("dependent", { targetingKey })));
  assert.deepEqual(variants, ["on", "on", "off"]);
});

test("a scheduled change shows on its flag until it is cancelled", async () => {
  await open("later");
  await tab.expand("Everyone");
  await tab.fill({ "Default variant": "on" });
  await tab.press("Review changes");
  await tab.expand("Schedule");
  await tab.fill({ "Apply on": new Date(Date.now() + 86_400_000).toISOString().slice(0, 16) });
  await tab.press("Save changes");
  await tab.see("Timeline");
  await tab.press("Schedule a return to this state");
  await tab.expand("Schedule");
  await tab.fill({ "Apply on": new Date(Date.now() + 2 * 86_400_000).toISOString().slice(0, 16) });
  await tab.press("Save changes");
  await tab.see("local: Turn off later for all users");
  assert.equal(await node.variant("later"), "off");
  for (const button of [1, 0]) {
    await tab.page.getByRole("button", { name: "Cancel change" }).nth(button).click();
    await tab.page.locator("dialog[open] .primary").click();
    await tab.page.waitForLoadState();
  }
  await tab.page.getByText("Timeline").waitFor({ state: "detached" });
  assert.deepEqual((await node.call("ScheduleService/ListSchedules", { parent: PRODUCTION })).schedules, []);
});

test("a flag with indented JSON variants is created once by two clicks", async () => {
  await tab.go("new/flags");
  await tab.fill({ Key: "layout", Type: "JSON object" });
  for (const [index, columns] of [2, 3].entries()) {
    await tab.page.getByLabel("Variant name").nth(index).fill(`of-${columns}`);
    await tab.page.getByLabel("Variant value").nth(index).fill(JSON.stringify({ columns }, null, 2));
  }
  const body = await tab.page.locator(".editor form").evaluate((form: HTMLFormElement) =>
    new URLSearchParams(Array.from(new FormData(form), ([name, value]) => [name, `${value}`])).toString(),
  );
  for (const click of [1, 2]) {
    const response = await tab.page.request.post(tab.page.url(), { data: `${body}&action=create`, maxRedirects: 0 });
    assert.equal(response.status(), 303, `click ${click}`);
  }
  assert.equal(await node.variant("layout"), "of-2");
});

test("a flag is copied to another environment, whose name cannot be misspelled", async () => {
  await node.setFlag("copied");
  await tab.go("environments");
  await tab.confirm("Create environment", { Key: "staging", "Start with": "No flags" });
  await tab.go("flags/copied?env=staging");
  await tab.follow("Copy from production");
  await tab.press("Save changes");
  await tab.see("Flag copied");
  const copy = await node.call("EvaluationService/Evaluate", { environment: "staging", flag: "copied" });
  assert.equal(copy.variant, "on");
  assert.equal(await tab.go("flags?env=stagnig"), 404);
  await tab.see("Did you mean staging?");
});

test("a flagd file is imported after a review", async () => {
  await tab.go("import");
  await tab.fill({ Flags: "flags:\n  imported:\n    state: ENABLED\n    variants: {a: 1, b: 2}\n    defaultVariant: b\n" });
  await tab.press("Review import");
  await assert.rejects(node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/imported` }));
  await tab.press("Save changes");
  await tab.see("Flags imported");
  assert.equal(await node.variant("imported"), "b");
});

test("a metric needs a goal, and a guardrail shows it", async () => {
  await tab.go("new/metrics");
  assert.equal(await tab.field("Goal").inputValue(), "");
  await tab.fill({ Key: "crashes", Goal: "Higher is better" });
  await tab.press("Create metric");
  await tab.follow("crashes");
  await tab.fill({ Goal: "Lower is better" });
  await tab.press("Save metric");
  await tab.see("Metric saved");
  await tab.go("new/experiments?flag=base");
  await tab.expand("Advanced");
  await tab.see("crashes rises by more than 5%");
});

test("an experiment takes only its audience, in a layer, with a split set by hand", async () => {
  node.run("segment set pros --clause", 'plan = "pro"');
  await tab.go("layers");
  await tab.confirm("Create layer", { Key: "cart" });
  await tab.confirm("Create holdout", { Key: "nobody", "Share of users": "0" });
  await tab.see("Holdout saved");
  await open("audience");
  await tab.go("new/experiments?flag=audience");
  await tab.field("crashes").check();
  await tab.expand("Advanced");
  await tab.fill({ "Who takes part": "pros", Layer: "cart", "Share of the layer": "100" });
  await tab.press("Save as draft");
  await tab.confirm("Start experiment");
  await tab.confirm("Set split", { "off ": "10", "on ": "90" });
  await tab.see("Split saved");
  const share = async (plan: string) => {
    const users = Array.from({ length: 100 }, (_, index) => node.variant("audience", { targetingKey: plan + index, plan }));
    return (await Promise.all(users)).filter((variant) => variant === "on").length;
  };
  assert.equal(await share("free"), 0);
  assert((await share("pro")) > 75);
});

test("a segment's list of email addresses says when they match", async () => {
  await tab.go("new/segments");
  await tab.fill({ Key: "customers", "Users to add": "ada@shop.example\nben@shop.example" });
  await tab.press("Review changes");
  await tab.see("They match only if your application sends the address as the user's key");
});
