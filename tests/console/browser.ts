// Chromium, and one user's tab in it.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import axe from "axe-core";
import { type Browser, type Locator, type Page, chromium } from "playwright-core";

export const DESKTOP = { width: 1360, height: 900 };
export const PHONE = { width: 390, height: 844 };

export function launch(): Promise<Browser> {
  // The headless shell is much faster than the full browser.
  const find = "command -v chromium-headless-shell || command -v chromium";
  return chromium.launch({ executablePath: process.env.CHROMIUM ?? execSync(find).toString().trim() });
}

export class Tab {
  /** Script errors, policy violations, failed requests and requests to other hosts. */
  readonly problems: string[] = [];

  /** How often the user has clicked, on all pages. */
  clicks = 0;

  private constructor(
    readonly page: Page,
    private readonly url: string,
  ) {
    page.on("console", (message) => message.type() === "error" && this.problems.push(message.text()));
    page.on("pageerror", (error) => this.problems.push(error.message));
    page.on("request", (request) => request.url().startsWith(url) || this.problems.push(request.url()));
    page.setDefaultTimeout(Number(process.env.BROWSER_TIMEOUT_MS ?? 30_000));
    page.on("dialog", (dialog) => dialog.accept());
  }

  static async open(browser: Browser, url: string, javaScriptEnabled = true, timezoneId = "UTC"): Promise<Tab> {
    const tab = new Tab(await browser.newPage({ viewport: DESKTOP, locale: "en-US", javaScriptEnabled, timezoneId }), url);
    await tab.page.exposeFunction("countClick", () => tab.clicks++);
    await tab.page.addInitScript("addEventListener('mousedown', () => countClick())");
    return tab;
  }

  async go(path: string): Promise<number | undefined> {
    return (await this.page.goto(`${this.url}/console/${path}`))?.status();
  }

  /** Fills in fields by the start of their label. Of several, it takes the last. */
  async fill(fields: Record<string, string>): Promise<void> {
    for (const [label, value] of Object.entries(fields)) {
      const field = this.field(label);
      await ((await field.and(this.page.locator("select")).count()) ? field.selectOption(value) : field.fill(value));
    }
  }

  field(label: string): Locator {
    const controls = this.page.locator(":is(input, select, textarea):visible");
    return this.page
      .getByLabel(new RegExp(`^${label}`))
      .and(controls)
      .last();
  }

  async press(name: string): Promise<void> {
    await this.page.getByRole("button", { name, exact: true }).last().click();
    await this.page.locator("[aria-busy]").waitFor({ state: "detached" });
    await this.page.waitForLoadState();
  }

  /** The editor offers no review, and one that is asked for anyway, as by the Enter key, finds nothing to save. */
  async seeUnedited(): Promise<void> {
    await this.page.getByRole("button", { name: "Review changes" }).waitFor({ state: "hidden" });
    await this.page.locator(".editor button[hidden][value=review]").dispatchEvent("click");
    await this.see("There are no changes to save");
  }

  /** Opens the last closed rule or section whose line has this text. */
  async expand(text: string | RegExp): Promise<void> {
    await this.page.locator("details:not([open]) > summary:visible", { hasText: text }).last().click();
  }

  /** Opens the review behind a switch or a link, and confirms it. */
  async review(link: string, button: string, fields: Record<string, string> = {}): Promise<void> {
    await this.page.getByRole("link", { name: link, exact: true }).click();
    await this.page.locator("#review").waitFor();
    await this.fill(fields);
    await this.press(button);
  }

  /** The element with this text lies wholly in the window, without scrolling. */
  async seeAtOnce(text: string | RegExp): Promise<void> {
    const box = await this.page.locator("main").getByText(text).filter({ visible: true }).first().boundingBox();
    const scrolled = await this.page.evaluate(() => scrollY);
    assert(box && scrolled + box.y + box.height <= DESKTOP.height, `${text} is at ${box?.y}`);
  }

  /** Opens a dialog, fills it in and submits it. */
  async confirm(name: string, fields: Record<string, string> = {}): Promise<void> {
    await this.press(name);
    await this.fill(fields);
    await this.press(name);
  }

  async follow(name: string): Promise<void> {
    await this.page.getByRole("link", { name, exact: true }).first().click();
    await this.page.waitForLoadState();
  }

  async see(text: string | RegExp): Promise<void> {
    const shown = this.page.getByText(text).filter({ visible: true }).first().waitFor();
    await shown.catch(async () => assert.fail(`no ${text} in:\n${await this.page.innerText("body")}`));
  }

  /** Waits for the parts that the page fetches afterwards. */
  async settle(): Promise<void> {
    await this.page.locator(".deferred > a").waitFor({ state: "detached" });
  }

  /** No errors so far, no WCAG A or AA violation, and nothing wider than the window. */
  async check(): Promise<void> {
    await this.settle();
    await this.page.evaluate(axe.source);
    const options = {
      runOnly: ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa"],
      preload: false,
      resultTypes: ["violations"],
    };
    const violations = await this.page.evaluate<axe.Result[]>(
      `axe.run(${JSON.stringify(options)}).then((all) => all.violations)`,
    );
    const found = violations.map(({ id, nodes }) => `${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
    assert.deepEqual([...this.problems.splice(0), ...found], []);
    assert(
      await this.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth),
      "the page scrolls sideways",
    );
  }
}
