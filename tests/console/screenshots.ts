// Photographs every page of the demo, and of an empty environment: node screenshots.js FOLDER [PAGE...]
// With DEMO_URL, it uses a demo that is already running.
import { join } from "node:path";
import { DESKTOP, PHONE, Tab, launch } from "./browser.js";
import { demoPages } from "./demo.js";
import { Node } from "./node.js";

const VIEWS = [
  ["desktop", DESKTOP, "light"],
  ["dark", DESKTOP, "dark"],
  ["phone", PHONE, "light"],
  ["phone-dark", PHONE, "dark"],
] as const;

const [folder = "target/console/screenshots", ...chosen] = process.argv.slice(2);
const node = new Node();
node.url = process.env.DEMO_URL ?? (await node.startDemo()).url;
const browser = await launch();
const tab = await Tab.open(browser, node.url);

async function allPages(): Promise<string[]> {
  const pages = await demoPages(tab);
  node.run("environment set empty");
  return [...pages, ...["", "flags", "experiments", "activity", "memory"].map((page) => `${page}?env=empty`)];
}

for (const page of chosen.length ? chosen : await allPages()) {
  console.log(await tab.go(page), `/console/${page}`);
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
