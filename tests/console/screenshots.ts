// Photographs console pages with simulated data: node screenshots.js FOLDER [PAGE...]
import { join } from "node:path";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { Node } from "./node.js";
import { PAGES, populate, visit } from "./shop.js";

const VIEWS = [
  ["desktop", DESKTOP, "light"],
  ["dark", DESKTOP, "dark"],
  ["phone", PHONE, "light"],
] as const;

const [folder = "target/console/screenshots", ...chosen] = process.argv.slice(2);
const [node, browser] = await Promise.all([new Node().start(), launch()]);
await populate(node);
const tab = await Tab.open(browser, node.url);
for (const page of chosen.length ? chosen : PAGES) {
  console.log(await visit(tab, page), `/console/${page}`);
  for (const [view, size, colorScheme] of VIEWS) {
    await tab.page.emulateMedia({ colorScheme });
    await tab.page.setViewportSize(size);
    // A window as tall as the page keeps the fixed sidebar whole.
    await tab.page.setViewportSize({
      ...size,
      height: await tab.page.evaluate(() => document.documentElement.scrollHeight),
    });
    await tab.page.screenshot({ path: join(folder, `${page.replaceAll(/\W/g, "-") || "overview"}.${view}.png`) });
  }
}
await browser.close();
await node.stop();
