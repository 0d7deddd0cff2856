// Presses every button on every kind of page of the demo, and fails on an error.
//
// One button can remove another, as Stop removes Ship. So the test works in rounds, each on a fresh copy of the demo's data.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import type { Locator } from "playwright-core";
import { Tab, launch } from "./browser.js";
import { Node } from "./node.js";
import { demoPages } from "./demo.js";

const ROUNDS_MAX = 8;
const BUTTONS = "main :is(button, a[data-sheet]):visible:not(:disabled)";
/** What a person would enter before pressing a button, by the field's name. */
const INPUT: Record<string, string> = {
  goal: "More purchases",
  text: "Enable new-checkout for 10% of users in the US",
  element: "Signup button",
  current: "Sign up",
  user: "user-1",
  password: "correct horse battery",
  repeated: "correct horse battery",
  end: "2099-01-01T00:00",
  sheet: "test,metric,lift,se\nstars,purchase,0.05,0.02",
  document: '{"flags": {"imported": {"state": "ENABLED", "variants": {"on": true, "off": false}, "defaultVariant": "off"}}}',
};

const demo = await new Node().startDemo();
const browser = await launch();
after(() => browser.close().then(() => demo.stop()));

let entered = 0;

/** Fills in what the form cannot do without. */
async function complete(form: Locator, ownUrl: string): Promise<void> {
  // Nothing may leave this machine.
  const input = { ...INPUT, url: `${ownUrl}/healthz`, hub: ownUrl };

  await form.evaluate(
    (element, [values, word]) => {
      for (const field of (element as HTMLFormElement).elements) {
        if (field instanceof HTMLSelectElement && field.required && !field.value) field.selectedIndex = 1;
        if (!(field instanceof HTMLInputElement || field instanceof HTMLTextAreaElement)) continue;

        const isChoice = field.type === "radio" || field.type === "checkbox";
        const isWanted = field.required || (field.name in values && field.name !== "url");
        if (isChoice && field.required && !field.checkValidity()) (field as HTMLInputElement).checked = true;
        if (!isChoice && isWanted && !field.value) field.value = values[field.name] ?? (field.type === "number" ? "5" : word);
      }
    },
    [input, `entry-${entered++}`] as [Record<string, string>, string],
  );
}

/** Each button of the page as its label and its place among those with that label. Of many alike, only the first two count. */
async function buttonsOf(tab: Tab): Promise<Map<string, Locator>> {
  // All tabs of a flag or an experiment share one heading and one row of switches, whose buttons are pressed on the first tab.
  const isFurtherTab = /^\/console\/(flags|experiments)\/[^/]+\//.test(new URL(tab.page.url()).pathname);
  const all = tab.page.locator(isFurtherTab ? `${BUTTONS}:not(main > :is(.heading, .environments) *)` : BUTTONS);
  const labels = await all.evaluateAll((buttons) => buttons.map((button) => (button.ariaLabel ?? button.textContent).trim()));
  const kinds = labels.map((label) => label.replace(/^(Turn \w+) .*/, "$1"));

  const found = new Map<string, Locator>();
  for (const [index, kind] of kinds.entries()) {
    const place = kinds.slice(0, index).filter((earlier) => earlier === kind).length;
    if (place < 2) found.set(`${kind} (${place + 1})`, all.nth(index));
  }
  return found;
}

/** Presses a button, and then the main button of each dialog or answer that it leads to. Returns the errors. */
async function pressThrough(tab: Tab, first: Locator, ownUrl: string): Promise<string[]> {
  const ownButtons = await tab.page.locator("main button.primary:visible").allInnerTexts();
  const path = new URL(tab.page.url()).pathname;

  let button = first;
  for (let step = 0; step < 3; step++) {
    const opensDialog = await button.evaluate((element) => element.matches("[popovertarget], [data-sheet]"));
    const form = button.locator("xpath=ancestor::form[1]");
    if (!opensDialog && (await form.count())) await complete(form, ownUrl);

    await button.click();
    if (opensDialog) await tab.page.locator("dialog[open]").waitFor();
    await tab.page.locator("[aria-busy]").waitFor({ state: "detached" });
    await tab.page.waitForLoadState();

    const errors = await tab.page.locator("[role=alert]:visible, .invalid:visible").allInnerTexts();
    const isDone = (await tab.page.locator("#notice p").count()) > 0 || new URL(tab.page.url()).pathname !== path;
    if (errors.length > 0 || isDone) return errors;

    const inDialog = tab.page.locator("dialog[open] :is(button[name=action], button.primary, a.button):visible");
    const inAnswer = tab.page.locator("main button.primary:visible").filter({ hasNotText: new RegExp(`^(${ownButtons.join("|")})$`) });
    button = opensDialog ? inDialog.last() : inAnswer.first();
    if ((await button.count()) === 0) break;
  }
  return [];
}

test("every button of the demo works", async () => {
  const unpressed = new Map<string, Set<string>>();
  const survey = await Tab.open(browser, demo.url);
  for (const path of await demoPages(survey)) {
    await survey.go(path);
    unpressed.set(path, new Set((await buttonsOf(survey)).keys()));
  }
  await survey.page.close();

  const total = [...unpressed.values()].reduce((sum, buttons) => sum + buttons.size, 0);
  assert(total > 100, `${total} buttons`);
  const failures: string[] = [];

  for (let round = 0; round < ROUNDS_MAX && unpressed.size > 0; round++) {
    const node = await demo.startCopy();
    const tab = await Tab.open(browser, node.url);

    for (const [path, buttons] of unpressed) {
      for (const name of buttons) {
        if ((await tab.go(path)) !== 200 || tab.page.url().includes("sign-in")) break;
        const button = (await buttonsOf(tab)).get(name);
        if (!button) continue;

        tab.problems.length = 0;
        const errors = await pressThrough(tab, button, node.url).catch((error) => [`${error}`]);
        // After other buttons, a refusal may be right. On untouched data, it is not.
        const isFirstOfRound = tab.clicks <= 3;
        if (errors.length + tab.problems.length > 0 && !isFirstOfRound && round + 1 < ROUNDS_MAX) continue;

        failures.push(...[...errors, ...tab.problems].map((error) => `${path}, ${name}: ${error}`));
        buttons.delete(name);
      }
      if (buttons.size === 0) unpressed.delete(path);
    }

    console.log(`Round ${round + 1} left ${[...unpressed].map(([path, buttons]) => `${path}: ${[...buttons]}`).join("; ") || "nothing"}`);
    await tab.page.close();
    await node.stop();
  }

  console.log(`Pressed ${total} buttons`);
  assert.deepEqual(failures, []);
  assert.deepEqual([...unpressed], []);
});
