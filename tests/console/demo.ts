// Finds the pages of the demo.
import type { Tab } from "./browser.js";

/** Of these collections, only the named members are visited. The others look alike. */
const SAMPLES: Record<string, RegExp> = {
  flags: /^(quick-reorder(\/.*)?|wallet-pay|new-checkout|checkout-button)$/,
  stale: /^(legacy-search|new-cart)$/,
  metrics: /^order-value$/,
  experiments: /^(free-shipping-test(\/.*)?|[^/]*)$/,
};
const OTHERS_MAX = 2;
/** No plain link leads to these. */
const UNLINKED = ["ask", "new/experiments?flag=new-cart", "new/campaigns?flag=checkout-button", "new/campaigns?flag=buy-button"];

/** The paths below `/console/` that links lead to from the home page, with a sample of each collection. */
export async function demoPages(tab: Tab): Promise<string[]> {
  const paths = ["", ...UNLINKED];

  for (const path of paths) {
    await tab.go(path);
    const links = await tab.page.locator("a[href^='/console/']:not([data-sheet])").evaluateAll((all) => all.map((link) => (link as HTMLAnchorElement).href));

    for (const { pathname, searchParams } of links.map((link) => new URL(link))) {
      const found = pathname.replace("/console/", "");
      const [collection, ...rest] = found.split("/");
      const member = rest.join("/");
      const siblings = paths.filter((known) => known.startsWith(`${collection}/`)).length;
      const isSampled = SAMPLES[collection]?.test(member) ?? (!["decisions", "changes"].includes(collection) || siblings < OTHERS_MAX);

      const isPage = searchParams.get("env") === "production" && found !== "environments/copy";
      if (isPage && (!member || isSampled) && !paths.includes(found)) paths.push(found);
    }
  }

  // The first token ends the open access to all other pages.
  const signsIn = (path: string) => Number(/^settings\/(people|tokens)/.test(path));
  return paths.toSorted((one, other) => signsIn(one) - signsIn(other));
}
