// Sign-in with a token or a password, and through the oidc-provider server on loopback.
import assert from "node:assert/strict";
import { generateKeyPairSync, randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, beforeEach, test } from "node:test";
import Provider from "oidc-provider";
import { Tab, launch } from "./browser.js";
import { Node, PRODUCTION, freePort } from "./node.js";

const [node, browser] = await Promise.all([new Node().start(), launch()]);
node.token = await node.createToken("root", "ADMIN");
await node.setFlag("checkout");
const invited = await node.call("AccountService/InvitePerson", { token: { name: "tokens/guest", roles: ["VIEW"] } });

const [port, secret] = [await freePort(), randomUUID()];
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [
    { client_id: "featureops", client_secret: secret, redirect_uris: [`${node.url}/console/sign-in/callback`] },
  ],
  jwks: { keys: [generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" })] },
  claims: { email: ["email", "email_verified"], groups: ["groups"] },
  pkce: { required: () => true },
  // Its sample login page loads a web font from the internet.
  features: { devInteractions: { enabled: false } },
  findAccount: (_context, sub) => ({
    accountId: sub,
    claims: () => ({
      sub,
      email: `${sub}@example.com`,
      email_verified: sub !== "unverified",
      groups: { operator: ["sre"], developer: ["dev"], teammate: ["search"] }[sub] ?? [],
    }),
  }),
});
/** Who logs in and consents at the provider. */
let accountId = "";
const server = createServer(async (request, response) => {
  if (!request.url?.startsWith("/interaction/")) return provider.callback()(request, response);
  const grant = new provider.Grant({ accountId, clientId: "featureops" });
  grant.addOIDCScope("openid email groups");
  await provider.interactionFinished(request, response, {
    login: { accountId },
    consent: { grantId: await grant.save() },
  });
}).listen(port, "127.0.0.1");

writeFileSync(join(node.folder, "secret"), `${secret}\n`);
writeFileSync(join(node.folder, "token"), `${node.token}\n`);
const SINGLE_SIGN_ON = [
  `console.url=${node.url}`,
  `oidc.issuer=${provider.issuer}`,
  "oidc.client_id=featureops",
  "oidc.client_secret_file=secret",
  "oidc.token_file=token",
  "oidc.roles=group:sre=operate,group:dev=edit@staging,group:search=member,*@example.com=view",
];
await node.stop();
await node.start(...SINGLE_SIGN_ON);
const tab = await Tab.open(browser, node.url);
beforeEach(async () => {
  // The last test's live page could reload, and interrupt a navigation.
  await tab.page.goto("about:blank");
  await tab.page.context().clearCookies();
});
after(async () => {
  await browser.close();
  await node.stop();
  server.close();
});

test("a viewer signs in, changes nothing, and is signed out by revocation", async () => {
  const token = await node.createToken("viewer", "VIEW", { environments: ["production"] });
  await tab.go("flags/checkout");
  await tab.expand("Use an access token");
  await tab.fill({ "Access token": "fo_wrong" });
  await tab.press("Sign in with token");
  await tab.see("unknown, expired or revoked");
  await tab.fill({ "Access token": token });
  await tab.press("Sign in with token");
  await tab.see("first match wins");
  const [cookie] = await tab.page.context().cookies();
  assert(cookie.httpOnly && !cookie.value.includes(token));

  const csrf = await tab.page.locator("[name=csrf]").first().inputValue();
  for (const action of ["trip", "revert"]) {
    const response = await tab.page.request.post(tab.page.url(), { form: { csrf, action, reason: "test", version: 1 } });
    assert.equal(response.status(), 403);
    assert.match(await response.text(), /lacks the required role/);
  }
  assert.equal(await node.variant("checkout"), "on");
  assert.equal(await tab.go("experiments?env=staging"), 403);

  await node.call("TokenService/RevokeToken", { name: "tokens/viewer" });
  await tab.go("flags");
  await tab.see("Sign in to featureops");
});

test("single sign-on grants a group's roles under the user's name, until sign-out", async () => {
  accountId = "operator";
  await tab.go("flags/checkout");
  await tab.follow("Continue with single sign-on");
  await tab.confirm("Kill switch", { Reason: "drill" });
  const flag = await node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/checkout` });
  assert.equal(flag.trip.principal.id, "sso:operator:example.com");
  const token = () => node.call("TokenService/GetToken", { name: "tokens/sso:operator:example.com" });
  assert.deepEqual((await token()).roles, ["VIEW", "OPERATE"]);
  const cookies = await tab.page.context().cookies();
  await tab.press("Sign out");
  await tab.page.context().addCookies(cookies);
  await tab.go("flags");
  await tab.see("Sign in to featureops");
  assert.equal((await token()).singleSignOn, true);
});

test("a group edits staging and only views production, until an admin changes that", async () => {
  accountId = "developer";
  await node.setFlag("banner");
  node.run("--environment staging flag create banner --here");
  await tab.go("flags/banner");
  await tab.follow("Continue with single sign-on");
  const archive = async (environment: string) => {
    await tab.go(`bulk/flags?env=${environment}&do=archive&flag=banner`);
    for (const other of await tab.page.locator(`[name=in]:not([value=${environment}])`).all()) await other.uncheck();
    await tab.press("Archive flag");
    return (await node.call("FlagService/GetFlag", { name: `environments/${environment}/flags/banner` })).archived;
  };
  assert.deepEqual([await archive("production"), await archive("staging")], [false, true]);
  node.run("token update sso:developer:example.com --role edit --yes");
  assert.equal(await archive("production"), true);
});

test("a group of the sign-on makes a person a member of its team", async () => {
  accountId = "teammate";
  for (const team of ["search", "billing"]) {
    await node.setFlag(`of-${team}`);
    node.run(`team set ${team} --member group:${team}`);
    node.run(`team assign ${team} --flag of-${team}`);
  }
  await tab.go("flags/of-search");
  await tab.follow("Continue with single sign-on");
  const csrf = await tab.page.locator("[name=csrf]").first().inputValue();
  const trip = async (key: string) => {
    const form = { csrf, action: "trip", reason: "test" };
    await tab.page.request.post(`${node.url}/console/flags/${key}?env=production`, { form });
    return Boolean((await node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/${key}` })).trip);
  };
  assert.deepEqual([await trip("of-billing"), await trip("of-search")], [false, true]);
});

test("an unverified address gets no access", async () => {
  accountId = "unverified";
  assert.equal(await tab.go("sign-in/oidc"), 403);
  await tab.see("has no role here");
});

test("a callback with the wrong state or nonce is rejected", async () => {
  accountId = "operator";
  for (const [parameter, message] of [
    ["state", "started in another browser"],
    ["nonce", "nonce mismatch"],
  ]) {
    const start = await tab.page.request.get(`${node.url}/console/sign-in/oidc`, { maxRedirects: 0 });
    const url = new URL(start.headers().location);
    url.searchParams.set(parameter, "another");
    await tab.page.goto(url.href);
    await tab.see(message);
  }
});

test("beside single sign-on, passwords work only while a setting turns them on", async () => {
  const password = "correct horse battery";
  const restart = async (...settings: string[]) => {
    await tab.page.goto("about:blank");
    await node.stop();
    await node.start(...SINGLE_SIGN_ON, ...settings);
  };
  await tab.page.goto(node.url + invited.link);
  await tab.see("Passwords are turned off");

  await restart("console.passwords=true");
  await tab.page.goto(node.url + invited.link);
  await tab.fill({ Password: password, "Repeat password": password });
  await tab.press("Set password");
  await tab.press("Sign out");
  accountId = "operator";
  await tab.follow("Continue with single sign-on");
  await tab.press("Sign out");
  await tab.fill({ "Email or name": "guest", Password: password });
  await tab.press("Sign in");
  await tab.press("Sign out");

  await restart();
  await tab.go("sign-in");
  assert.equal(await tab.page.locator("[name=password]").count(), 0);
  const csrf = await tab.page.locator("[name=csrf]").first().inputValue();
  const response = await tab.page.request.post(tab.page.url(), { form: { csrf, person: "guest", password } });
  assert.equal(response.status(), 400);
});
