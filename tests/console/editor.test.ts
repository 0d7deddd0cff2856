// The editor keeps what is typed, and its review describes what will happen.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
const plain = await Tab.open(browser, node.url, false);

const YEAR = new Date().getUTCFullYear() + 1;
const SIZES = { type: "VALUE_TYPE_STRING", variants: { large: "L", medium: "M", small: "S" }, defaultVariant: "small", safeVariant: "small" };
const stored = (key: string) => node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/${key}` });
const box = (variant: string) => tab.field(`${variant} \\(`);
const boxes = (...variants: string[]) => Promise.all(variants.map((variant) => box(variant).inputValue()));
const countries = (...values: string[]) => [{ attribute: "country", operator: "IN", values }];
const reviewButton = tab.page.getByRole("button", { name: "Review changes" });

async function open(key: string, fields: object = {}): Promise<void> {
  await node.setFlag(key, { defaultVariant: "off", ...fields });
  await tab.go(`flags/${key}`);
}

async function save(editor = tab, notice = "Changes saved"): Promise<void> {
  await editor.press("Review changes");
  await editor.press("Save changes");
  await editor.see(notice);
}

/** Clicks into a share's box and types, key by key. */
async function type(variant: string, share: string): Promise<void> {
  await box(variant).click();
  await tab.page.keyboard.type(share);
}

async function weights(key: string): Promise<Record<string, number>> {
  const parts: { variant: string; weightBasisPoints: number }[] = (await stored(key)).rules[0].split.variants;
  return Object.fromEntries(parts.map((part) => [part.variant, part.weightBasisPoints]));
}

async function setSegment(key: string, ...conditions: object[]): Promise<void> {
  const clauses = conditions.map((condition) => ({ conditions: [condition] }));
  await node.call("SegmentService/SetSegment", { segment: { name: `${PRODUCTION}/segments/${key}`, clauses } });
}

test("typed shares stay, whichever box is typed first or last", async () => {
  const shares: Record<string, string> = { large: "25", medium: "50", small: "25" };
  await node.setFlag("sizes", SIZES);
  for (const order of ["large medium small", "medium small large", "small large medium"]) {
    await tab.go("flags/sizes");
    await tab.press("+ Add percentage");
    for (const variant of order.split(" ")) await type(variant, shares[variant]);
    assert.deepEqual(await boxes("large", "medium", "small"), ["25", "50", "25"], order);
    await tab.see(/^Total: 100%$/);
  }
  await save();
  assert.deepEqual(await weights("sizes"), { large: 2_500, medium: 5_000, small: 2_500 });
});

test("a total other than 100 is shown, and refused beside the shares", async () => {
  await open("uneven");
  await tab.press("+ Add percentage");
  await type("on", "12.5");
  await type("off", "90");
  await tab.see("Total: 102.5%, which is 2.5% too much");
  await tab.press("Review changes");
  assert.equal(await tab.page.innerText(".shares .invalid"), "The shares add up to 102.5%, not 100%.");
  await tab.check();

  // The form was drawn again, and both shares still count as typed.
  await box("on").fill("4");
  assert.deepEqual(await boxes("on", "off"), ["4", "90"]);
  await tab.see("Total: 94%, with 6% left to give");
  assert.equal(await tab.page.locator(".shares .invalid").count(), 0);
  await box("on").fill("ten");
  await tab.see("Each share must be a number");
});

test("one box or one slider sets a share of two variants", async () => {
  await open("growing");
  await tab.press("+ Add percentage");
  await type("on", "10");
  await save();
  assert.deepEqual(await weights("growing"), { on: 1_000, off: 9_000 });
  await tab.expand("on 10%");
  await tab.field("Slider for on").fill("50");
  await save();
  assert.deepEqual(await weights("growing"), { on: 5_000, off: 5_000 });
});

test("a text variant is empty only on purpose", async () => {
  await tab.go("new/flags");
  await tab.fill({ Key: "greeting", Type: "String" });
  await tab.press("+ Add variant");
  await tab.press("+ Add variant");
  for (const [index, name] of ["hello", "silent", "", "formal"].entries()) await tab.page.getByLabel("Variant name").nth(index).fill(name);
  await tab.fill({ "Variant value": "Good day" });
  await tab.field("Serve an empty text").check();
  await tab.check();
  await tab.press("Create flag");
  await tab.see("Flag created");
  const variants = { hello: "hello", silent: "", formal: "Good day" };
  assert.deepEqual((await stored("greeting")).variants, variants);

  await plain.go("flags/greeting/settings");
  await plain.press("Review changes");
  await plain.see("There are no changes to save");
  await plain.press("+ Add variant");
  await plain.fill({ "Variant name": "casual" });
  await save(plain);
  assert.deepEqual((await stored("greeting")).variants, { ...variants, casual: "casual" });
});

test("segments are picked from a list, also without scripts", async () => {
  await node.setFlag("perks", { defaultVariant: "off" });
  await plain.go("flags/perks");
  await plain.press("+ Add rule");
  await plain.press("+ Add segment");
  await plain.see("There is no segment to choose yet");
  await setSegment("alpine", ...countries("AT", "CH"));
  await setSegment("paying", { attribute: "plan", operator: "IN", values: ["pro"] });
  await plain.press("Refresh the list");
  assert.equal(await plain.field("Attribute").count(), 0);
  await plain.press("Review changes");
  assert.match(await plain.page.innerText(".condition .invalid"), /^Choose a segment/);

  await plain.fill({ Segment: "alpine", "Another segment": "paying" });
  await plain.press("+ Add condition");
  await plain.fill({ Attribute: "zip", Values: "1010" });
  await plain.expand("More options");
  await plain.fill({ "Type of the values": "Text" });
  await save(plain);
  const users = [{ country: "AT", zip: "1010" }, { plan: "pro", zip: "1010" }, { country: "DE", zip: "1010" }, { plan: "pro", zip: 1010 }];
  assert.deepEqual(await Promise.all(users.map((user) => node.variant("perks", user))), ["on", "on", "off", "off"]);

  await tab.go("flags/perks");
  await tab.expand("alpine");
  await tab.check();
  await tab.seeUnedited();
});

test("a rule's name and its value types are folded away", async () => {
  await open("named");
  await tab.press("+ Add rule");
  assert.doesNotMatch(await tab.page.innerText(".editor"), /rule-1|Automatic|Rule name/);
  await tab.fill({ Attribute: "country", Values: "NO" });
  await tab.expand("More options");
  await tab.fill({ "Rule name": "Norway first" });
  await tab.press("Review changes");
  assert.equal(await tab.field("Rule name").inputValue(), "Norway first");
  await tab.press("Save changes");
  await tab.see("Changes saved");
  assert.equal((await stored("named")).rules[0].name, "Norway first");
});

test("a review is offered only while something differs", async () => {
  await setSegment("nordic", ...countries("NO", "SE"));
  await node.setFlag("calm", { defaultVariant: "off", rules: [{ id: "north", conditions: countries("NO", "SE"), variant: "on" }] });
  for (const path of ["flags/calm", "segments/nordic"]) {
    await tab.go(path);
    if (path.startsWith("flags")) await tab.expand("country is");
    assert(await reviewButton.isHidden(), path);
    await tab.fill({ Values: "NO" });
    assert(await reviewButton.isVisible(), path);
    await tab.fill({ Values: "NO, SE" });
    await tab.seeUnedited();
  }
});

test("a review's title says that users who leave a rule get less", async () => {
  const split = { variants: [{ variant: "on", weightBasisPoints: 3_000 }, { variant: "off", weightBasisPoints: 7_000 }] };
  await open("shrinking", { rules: [{ id: "south", conditions: countries("ES", "IT", "PT", "GR"), variant: "on" }, { id: "rest", split }] });
  await tab.expand("country is");
  await tab.fill({ Values: "ES, IT" });
  await tab.press("Review changes");
  await tab.see('Reduce shrinking to 30% of users where country is one of "PT", "GR".');
});

test("a review follows its date, and names the later of two edits as the one that fails", async () => {
  await node.setFlag("twice", { defaultVariant: "off", rules: [{ id: "west", conditions: countries("FR", "BE"), variant: "on" }] });
  const edit = async (editor: Tab, values: string, month: string) => {
    await editor.go("flags/twice");
    await editor.expand("country is");
    await editor.fill({ Values: values });
    await editor.press("Review changes");
    await editor.expand("Schedule");
    await editor.fill({ "Apply on": `${YEAR}-${month}-05T10:00` });
  };
  const failing = (editor: Tab, month: string) =>
    editor.page.locator("#review .timeline > li", { hasText: "will fail" }).locator(`time[datetime^="${YEAR}-${month}"]`);

  await edit(tab, "FR", "03");
  await tab.press("Save changes");
  await tab.see("Change scheduled");

  await edit(tab, "BE", "04");
  await failing(tab, "04").waitFor();
  assert.equal(await failing(tab, "03").count(), 0);

  // Without scripts, the first press shows that review instead of saving.
  await edit(plain, "BE", "05");
  await plain.press("Save changes");
  assert.equal(await failing(plain, "05").count(), 1);
  const { schedules } = await node.call("ScheduleService/ListSchedules", { parent: PRODUCTION, flag: "twice" });
  assert.equal(schedules.length, 1);
});

test("a timeline shows the value that an edit sets, and the one that its end restores", async () => {
  await node.setFlag("labels", SIZES);
  await tab.go("flags/labels/settings");
  await tab.fill({ "Variant value": "Petite" });
  await tab.press("Review changes");
  await tab.expand("Schedule");
  await tab.fill({ "Apply on": `${YEAR}-06-01T10:00`, "Take it back on": `${YEAR}-06-08T10:00` });
  await tab.see('small becomes "S"');
  await tab.press("Save changes");
  await tab.see("Change scheduled");
  await tab.go("flags/labels");
  const [, start, end] = await tab.page.locator(".timeline > li").allInnerTexts();
  assert.match(start, /small becomes "Petite".*Jun 1/s);
  assert.match(end, /small becomes "S".*Jun 8/s);

  const { changes } = await node.call("ChangeService/ListChanges", { parent: PRODUCTION, flag: "labels" });
  await tab.go(`changes/${changes[0].name.split("/").pop()}`);
  await tab.confirm("Amend", { "Take it back on": "" });
  await tab.see("Request amended");
  const { schedules } = await node.call("ScheduleService/ListSchedules", { parent: PRODUCTION, flag: "labels" });
  assert.deepEqual(schedules.map((schedule: { time: string }) => schedule.time), [`${YEAR}-06-01T10:00:00Z`]);
});

test("the end of an edit takes back its rule, and keeps a colleague's", async () => {
  await open("weekend");
  await tab.press("+ Add rule");
  await tab.fill({ Attribute: "country", Values: "IE" });
  await tab.press("Review changes");
  await tab.expand("Schedule");
  await tab.fill({ "Take it back on": `${YEAR}-02-01T10:00` });
  await tab.press("Save changes");
  await tab.see("Changes saved");
  assert.equal(await node.variant("weekend", { country: "IE" }), "on");

  node.run("flag on weekend --for", 'plan = "pro"');
  await tab.go("flags/weekend");
  const end = tab.page.locator(".timeline > li", { hasText: "Feb 1" });
  assert.match(await end.innerText(), /If plan is "pro": 100% on\s+Everyone else: 100% off/);
});

test("a segment's review names only the users who come and go", async () => {
  const users = Array.from({ length: 200 }, (_, index) => `member-${index}`);
  await setSegment("club", { attribute: "targetingKey", operator: "IN", values: users });
  await tab.go("segments/club");
  await tab.fill({ "User keys": users.with(57, "newcomer").join("\n") });
  await tab.press("Review changes");
  const review = (await tab.page.textContent("#review")) ?? "";
  assert.deepEqual([...new Set(review.match(/member-\d+|newcomer/g))], ["member-57", "newcomer"]);
  assert.match(review, /Unchanged: 199 named users/);
});

test("testing a user offers what the rules and their segments read", async () => {
  await setSegment("capital", { attribute: "zip", operator: "IN", values: ["10115"] });
  const conditions = [...countries("DE", "AT"), { operator: "IN_SEGMENT", values: ["capital"] }];
  await node.setFlag("local", { defaultVariant: "off", forced: { tester: "off" }, rules: [{ id: "city", conditions, variant: "on" }] });
  await tab.go("flags/local/explain");
  for (const offer of ["AT", "10115", "DE"]) await tab.press(offer);
  assert.equal(await tab.field("Attributes").inputValue(), 'zip = "10115"\ncountry = DE');
  await tab.check();
  await tab.press("Explain");
  await tab.see(/^This user gets on$/);
  await tab.press("tester");
  await tab.press("Explain");
  await tab.see("The user has an override");

  await tab.go("segments/capital");
  for (const button of ["Test a user", "10115", "Test a user"]) await tab.press(button);
  await tab.see("This user is in the segment");
});
