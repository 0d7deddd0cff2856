// Single sign-on with the ID tokens of common providers, from a stand-in that signs whatever claims a test gives it.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { generateKeyPairSync, sign } from "node:crypto";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { after, test } from "node:test";
import { request as client } from "playwright-core";
import { Node, freePort } from "./node.js";

const port = await freePort();
const issuer = `http://127.0.0.1:${port}`;
const { publicKey, privateKey } = generateKeyPairSync("rsa", { modulusLength: 2048 });
let [claims, nonce, daysAhead] = [{}, "", 0];
/** Sent only if the console asks for the scope `profile`. */
let profileClaims = {};
let userInfoStatus = 200;

function idToken(): string {
  const iat = Math.floor(Date.now() / 1000) + daysAhead * 86_400;
  const parts = [{ alg: "RS256" }, { iss: issuer, sub: "Qx7", aud: "console", iat, exp: iat + 600, nonce, ...claims }];
  const signed = parts.map((part) => Buffer.from(JSON.stringify(part)).toString("base64url")).join(".");
  return `${signed}.${sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`;
}

const server = createServer((request, response) => {
  const url = new URL(request.url ?? "", issuer);
  if (url.pathname === "/authorize") {
    nonce = url.searchParams.get("nonce") ?? "";
    if (url.searchParams.get("scope")?.split(" ").includes("profile")) claims = { ...claims, ...profileClaims };
    const location = `${url.searchParams.get("redirect_uri")}?code=1&state=${url.searchParams.get("state")}`;
    return response.writeHead(302, { location }).end();
  }
  const body = {
    "/.well-known/openid-configuration": {
      issuer,
      authorization_endpoint: `${issuer}/authorize`,
      token_endpoint: `${issuer}/token`,
      userinfo_endpoint: `${issuer}/userinfo`,
      jwks_uri: `${issuer}/keys`,
      response_types_supported: ["code"],
      subject_types_supported: ["pairwise"],
      id_token_signing_alg_values_supported: ["RS256"],
    },
    "/keys": { keys: [publicKey.export({ format: "jwk" })] },
    "/token": { access_token: "a", token_type: "Bearer", id_token: idToken() },
    "/userinfo": { sub: "Qx7" },
  }[url.pathname];
  const status = url.pathname === "/userinfo" ? userInfoStatus : 200;
  return response.writeHead(status, { "content-type": "application/json" }).end(JSON.stringify(body));
}).listen(port, "127.0.0.1");

const node = await new Node().start();
node.token = await node.createToken("root", "ADMIN");
writeFileSync(join(node.folder, "token"), node.token);
after(() => Promise.all([node.stop(), server.close()]));

async function configure(...settings: string[]): Promise<void> {
  const common = [`issuer=${issuer}`, "client_id=console", "token_file=token", "roles=group:Owners=edit,*@corp.example=view"];
  await node.stop();
  await node.start(`console.url=${node.url}`, ...[...settings, ...common].map((setting) => `oidc.${setting}`));
}

/** The token's name and roles, or the error on the sign-in page. */
async function signIn(sent: object, withProfile: object = {}): Promise<string> {
  claims = sent;
  profileClaims = withProfile;
  const browser = await client.newContext();
  const page = await (await browser.get(`${node.url}/console/sign-in/oidc`)).text();
  await browser.dispose();
  const id = /<span title="(sso[^"]*)"/.exec(page)?.[1];
  if (!id) return /role="alert"[^>]*>(.*?)<\/p>/s.exec(page)?.[1] ?? page;
  return `${id} ${(await node.call("TokenService/GetToken", { name: `tokens/${id}` })).roles}`;
}

test("Entra ID: no verification claim, and app roles", async () => {
  const token = { preferred_username: "Kim@corp.example", roles: ["Owners"] };
  await configure();
  const refusal = await signIn(token);
  assert.match(refusal, /no verified address; see oidc.trust_email/);
  assert.match(refusal, /oidc.group_claims can name one of [^.]*roles/);
  assert.match(await signIn({ _claim_names: { groups: "src1" } }), /too many groups/);
  await configure("trust_email=true", "email_claims=email,preferred_username", "group_claims=roles");
  assert.equal(await signIn(token), "sso:kim:corp.example VIEW,EDIT");
  assert.match(await signIn({ email: "kim@corp.example", email_verified: false }), /has no role/);
});

test("Cognito and Keycloak: booleans and times as text, and their own group claims", async () => {
  await configure("group_claims=cognito:groups,realm_access.roles");
  const token = { email: "lee@corp.example", email_verified: "true", updated_at: "2026-01-05T10:00:00.000Z" };
  assert.equal(await signIn({ ...token, "cognito:groups": ["Owners"] }), "sso:lee:corp.example VIEW,EDIT");
  assert.equal(await signIn({ realm_access: { roles: ["Owners"] } }), "sso-id:Qx7 EDIT");
  assert.match(await signIn({ ...token, email_verified: "false" }), /has no role/);
});

test("authentik: an unverified address, and groups only with the scope profile", async () => {
  const token = { email: "max@corp.example", email_verified: false };
  const profile = { groups: ["Owners"] };
  await configure();
  assert.match(await signIn(token, profile), /marked your address as not verified.*profile, to oidc.scopes/);
  await configure("scopes=profile");
  assert.equal(await signIn(token, profile), "sso-id:Qx7 EDIT");
  assert.equal(await signIn({ ...token, email_verified: true }, profile), "sso:max:corp.example VIEW,EDIT");
});

test("an outage of the user info endpoint takes nobody's token", async () => {
  await configure();
  const token = { email: "ada@other.example", email_verified: true };
  assert.equal(await signIn({ ...token, groups: ["Owners"] }), "sso:ada:other.example EDIT");
  userInfoStatus = 503;
  const refusal = await signIn(token);
  userInfoStatus = 200;
  assert.match(refusal, /could not send your user info \(503/);
  assert.deepEqual((await node.call("TokenService/GetToken", { name: "tokens/sso:ada:other.example" })).roles, ["EDIT"]);
});

test("Zitadel: the project as a second audience, and roles as keys", async () => {
  const roles = "urn:zitadel:iam:org:project:roles";
  const token = { aud: ["console", "2381"], azp: "console", [roles]: { Owners: { "17": "corp.example" } } };
  await configure(`group_claims=${roles}`);
  assert.match(await signIn(token), /2381.*oidc.audiences/);
  await configure(`group_claims=${roles}`, "audiences=2381");
  assert.equal(await signIn(token), "sso-id:Qx7 EDIT");
  assert.match(await signIn({ ...token, azp: "2381" }), /another application/);
});

test("sign-in works after the node was off for a month", async () => {
  const library = execFileSync("faketime", ["-f", "+0", "printenv", "LD_PRELOAD"]).toString().trim();
  daysAhead = 31;
  node.environment = { LD_PRELOAD: library, FAKETIME: "+31d", FAKETIME_DONT_FAKE_MONOTONIC: "1", FAKETIME_FORCE_MONOTONIC_FIX: "0" };
  await configure();
  assert.equal(await signIn({ email: "max@corp.example", email_verified: true }), "sso:max:corp.example VIEW");
});
