// Photographs every console page, with simulated data and in an empty environment: node screenshots.js FOLDER [PAGE...]
import { join } from "node:path";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { Node } from "./node.js";
import { PAGES, populate, visit } from "./shop.js";

const VIEWS = [
  ["desktop", DESKTOP, "light"],
  ["dark", DESKTOP, "dark"],
  ["phone", PHONE, "light"],
  ["phone-dark", PHONE, "dark"],
] as const;

const [folder = "target/console/screenshots", ...chosen] = process.argv.slice(2);
const [node, browser] = await Promise.all([new Node().start(), launch()]);
await populate(node);
node.run("environment set empty");
const tab = await Tab.open(browser, node.url);
const empty = PAGES.filter((page) => !page.includes("/")).map((page) => `${page}?env=empty`);
for (const page of chosen.length ? chosen : [...PAGES, ...empty]) {
  console.log(await visit(tab, page), `/console/${page}`);
  await tab.settle();
  for (const [view, size, colorScheme] of VIEWS) {
    await tab.page.emulateMedia({ colorScheme });
    await tab.page.setViewportSize(size);
    // A window as tall as the page keeps the fixed sidebar whole.
    await tab.page.setViewportSize({
      ...size,
      height: await tab.page.evaluate(() => document.documentElement.scrollHeight),
    });
    await tab.page.screenshot({ path: join(folder, `${page.replaceAll(/\W/g, "-") || "home"}.${view}.png`) });
  }
}
await browser.close();
await node.stop();
