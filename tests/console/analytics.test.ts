// Segment's and RudderStack's browser libraries, given only a host and a key. A page can reach nothing but the node.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { after, test } from "node:test";
import { launch } from "./browser.js";
import { Node, PRODUCTION, freePort, until } from "./node.js";

const SCRIPTS: Record<string, string> = {
  "/segment.js": "@segment/analytics-next/dist/umd/index.js",
  "/rudder.js": "@rudderstack/analytics-js/dist/npm/modern/bundled/umd/index.js",
};
const port = await freePort();
const shop = `http://127.0.0.1:${port}`;
const server = createServer((request, response) => {
  const script = SCRIPTS[request.url ?? ""];
  // The policy blocks other hosts. Playwright's interception would answer preflights itself.
  const policy = `default-src 'unsafe-inline' 'unsafe-eval' blob: ${shop} ${node.url}`;
  response.writeHead(200, { "content-type": script ? "text/javascript" : "text/html", "content-security-policy": policy });
  response.end(script ? readFileSync(new URL(`../node_modules/${script}`, import.meta.url)) : "<title>Shop</title>");
}).listen(port, "127.0.0.1");

const settings = `cors_origins=${shop}`;
const node = await new Node().start(settings);
node.token = await node.createToken("root", "ADMIN");
const key = await node.createToken("site", "BROWSER");
const browser = await launch();
after(() => Promise.all([browser.close(), node.stop(), server.close()]));

const rudder = (options: string) => `window.analytics = new rudderanalytics.RudderAnalytics();
  analytics.load("${key}", "${node.url}", { configUrl: "${node.url}", ${options} })`;
const LIBRARIES = {
  segment: ["segment", `window.analytics = AnalyticsNext.AnalyticsBrowser.load({ writeKey: "${key}", cdnURL: "${node.url}" })`],
  rudder: ["rudder", rudder("")],
  beacon: ["rudder", rudder("useBeacon: true, beaconQueueOptions: { flushQueueInterval: 200 }")],
};

for (const [name, [script, load]] of Object.entries(LIBRARIES)) {
  test(`${name}: a visitor's order counts after a sign-in`, async () => {
    node.run(`metric set ${name} --event ${name}-order --value total`);
    await node.setFlag(name);
    node.run(`experiment create ${name} --flag ${name} --arm off --arm on --established on --policy fixed --primary-metric ${name}`);
    node.run(`experiment start ${name}`);
    const hasRevenue = (total: number) => async () => {
      const status = await node.call("ExperimentService/GetExperimentStatus", { name: `${PRODUCTION}/experiments/${name}` });
      return status.arms[1].metrics[0].total === total;
    };
    const page = await browser.newPage();
    const problems: string[] = [];
    page.on("console", (message) => message.type() === "error" && problems.push(message.text()));
    page.on("pageerror", (error) => problems.push(error.message));
    await page.goto(shop);
    await page.addScriptTag({ url: `/${script}.js` });
    await page.evaluate(`${load};
      analytics.page("Home");
      analytics.track("Experiment Viewed", { experiment_id: "${name}", variation_id: "on" });
      analytics.identify("${name}-user", { plan: "pro" });
      analytics.track("${name}-order", { total: 20 }); 0`);
    await until("the order", async () => (assert.deepEqual(problems, []), hasRevenue(20)()));

    // A retry has further headers. A beacon is never retried.
    if (name !== "beacon") {
      await node.stop();
      await page.evaluate(`analytics.track("${name}-order", { total: 7 }); 0`);
      await until("a failed attempt", async () => problems.length > 0);
      await node.start(settings);
      await until("the retry", hasRevenue(27));
    }
    await page.close();
  });
}

test("only a listed origin may send further headers", async () => {
  const allowed = async (origin: string) => {
    const headers = { origin, "access-control-request-method": "POST", "access-control-request-headers": "x-retry-count" };
    return (await fetch(`${node.url}/v1/t`, { method: "OPTIONS", headers })).headers.get("access-control-allow-headers");
  };
  assert.match((await allowed(shop)) ?? "", /x-retry-count/);
  assert.equal(await allowed("https://other.example"), null);
});
