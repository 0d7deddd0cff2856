// The code of Connect an app runs as it is copied, and Home says what its lists leave out.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join, resolve } from "node:path";
import { after, test } from "node:test";
import { promisify } from "node:util";
import { Tab, launch } from "./browser.js";
import { Node, freePort } from "./node.js";

const site = `http://127.0.0.1:${await freePort()}`;
const [node, browser] = await Promise.all([new Node().start(`cors_origins=${site}`), launch()]);
after(() => browser.close().then(() => node.stop()));
const tab = await Tab.open(browser, node.url);
const project = join(node.folder, "project");
mkdirSync(project);
symlinkSync(resolve("target/sdk/node_modules"), join(project, "node_modules"));

const choose = (language: string) => tab.page.getByRole("radio", { name: language }).check();
const cardOf = (title: string) => tab.page.locator("section.card", { has: tab.page.getByRole("heading", { name: title }) });

function shown(noun: string): Promise<string> {
  const button = tab.page.getByRole("button", { name: `Copy ${noun}` });
  return tab.page.locator(".copyable:visible", { has: button }).locator("pre").innerText();
}

async function shell(command: string): Promise<string> {
  const env = { PATH: `${resolve("target/sdk/venv/bin")}:${process.env.PATH}` };
  return (await promisify(execFile)("sh", ["-c", command], { cwd: project, env, timeout: 60_000 })).stdout;
}

async function run(language: string, file: string): Promise<string> {
  await choose(language);
  await tab.see(file);
  writeFileSync(join(project, file), await shown("code"));
  return shell(await shown("command"));
}

async function createToken(language: string, name: string): Promise<string> {
  await tab.go("connect?flag=wallet");
  await choose(language);
  await tab.fill({ "Application name": name });
  await tab.press("Create token");
  return shown("token");
}

test("without authentication, the code needs no token", async () => {
  await node.setFlag("wallet", { forClients: true });
  await tab.go("connect");
  await tab.see("Waiting for your application");
  await tab.check();
  assert.match(await run("HTTP", "app.sh"), /"value":true/);
  await tab.see("my-app is connected");
});

test("Home counts the partly released flags that it does not list", async () => {
  // Changes within one tick of the log's clock are ordered by key, so the newest flag gets the first key.
  for (let index = 7; index >= 1; index--) {
    const variants = [{ variant: "on", weightBasisPoints: index * 1000 }, { variant: "off", weightBasisPoints: 10_000 - index * 1000 }];
    await node.setFlag(`share-${index}`, { rules: [{ id: "share", split: { variants } }] });
  }
  await tab.go("");
  assert.match(await cardOf("Partly released").innerText(), /share-1[^]*10% of users[^]*share-6[^]*See all 7/);
  assert.match(await cardOf("Recent changes").innerText(), /Create the flag share-1[^]*These are the newest/);
  await tab.check();
  await tab.follow("See all 7");
  await tab.see("7 matching flags in production");
});

test("Home lists a flag to clean up, until someone keeps it", async () => {
  const features = [{ name: "old-banner", type: "release", createdAt: "2020-01-01T00:00:00Z", enabled: true, strategies: [{ name: "default" }] }];
  writeFileSync(join(project, "unleash.json"), JSON.stringify({ version: 2, features }));
  node.run("flag import", join(project, "unleash.json"));
  await tab.go("");
  const card = cardOf("Flags to clean up");
  assert.match(await card.innerText(), /old-banner[^]*On for everyone[^]*Review/);
  await card.getByRole("link", { name: "old-banner" }).click();
  await tab.confirm("Keep for 90 days", { Reason: "For the winter sale" });
  await tab.follow("Home");
  await tab.see("Recent changes");
  assert.equal(await card.count(), 0);
});

test("a server's token stays through every language, and never enters a page's code", async () => {
  await tab.go("sign-in?with=token");
  node.token = await node.createToken("admin", "ADMIN");
  await tab.fill({ "Access token": node.token });
  await tab.press("Sign in with token");
  await tab.see("Sign out");

  const token = await createToken("Node.js", "shop");
  for (const language of ["Node.js", "Python", "Go", "Java", "HTTP"]) {
    await choose(language);
    assert((await shown("command")).includes(`FEATUREOPS_TOKEN=${token} `), language);
    assert.match(await shown("code"), /FEATUREOPS_TOKEN[^]*shop|shop[^]*FEATUREOPS_TOKEN/, language);
  }
  await choose("Browser");
  await tab.see("a web page needs its own");
  assert.equal(await tab.page.getByRole("button", { name: "Copy code" }).count(), 0);

  // Another application's requests do not end the wait.
  await tab.see("Waiting for shop");
  assert.equal(await run("Python", "app.py"), "True\n");
  await tab.see("shop is connected");
  await tab.see("featureops-python");
  assert.match(await run("HTTP", "app.sh"), /"value":true/);
  assert.equal(await shown("token"), token);
  await tab.check();
});

test("a name that is taken keeps the language and the input", async () => {
  await tab.go("connect");
  await choose("Go");
  await tab.fill({ "Application name": "shop" });
  await tab.press("Create token");
  assert.match(await tab.page.innerText("[role=alert]"), /already exists/);
  assert.match(await shown("code"), /^package main/);
  assert.equal(await tab.field("Application name").inputValue(), "shop");
  tab.problems.length = 0;
});

test("the code for browsers holds its token, and runs on another site", async (t) => {
  const token = await createToken("Browser", "site");
  assert((await shown("code")).includes(`token: "${token}"`));
  writeFileSync(join(project, "page.js"), await shown("code"));
  const script = await shell("node_modules/.bin/esbuild page.js --bundle --format=esm");
  const server = createServer((request, response) => {
    const isScript = request.url === "/page.js";
    response.setHeader("content-type", isScript ? "text/javascript" : "text/html");
    response.end(isScript ? script : '<script type="module" src="/page.js"></script>');
  });
  await once(server.listen(Number(new URL(site).port), "127.0.0.1"), "listening");
  const visitor = await browser.newPage();
  t.after(() => visitor.close().then(() => server.close()));

  const [printed] = await Promise.all([visitor.waitForEvent("console"), visitor.goto(site)]);
  assert.equal(printed.text(), "true");
  await tab.see("site is connected");
  await tab.follow("Connected apps");
  for (const name of ["my-app", "shop", "site"]) await tab.see(name);
  await tab.check();
});
