// Change requests through the API and the command line: what approval protects, and what it leaves free.
import assert from "node:assert/strict";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { after, test } from "node:test";
import { Node, PRODUCTION, freePort, until } from "./node.js";

const node = await new Node().start();
after(() => node.stop());
const root = (node.token = await node.createToken("root", "ADMIN"));
const author = await node.createToken("author", "EDIT", { roles: ["EDIT", "APPROVE", "OPERATE"] });
for (const key of ["a", "b", "c", "d", "e", "f"]) await node.setFlag(key, { defaultVariant: "off" });
node.run("segment set beta --clause", 'plan = "beta"');
node.run("change policy --require-approval");

function as<T>(token: string, act: () => T): T {
  node.token = token;
  try {
    return act();
  } finally {
    node.token = root;
  }
}

const submit = (id: string, commands: string, token = author) =>
  as(token, () => node.run(`change submit --id ${id} --reason test ${commands}`));
const turnOn = (key: string) => `flag set ${key} --update --default on`;
const read = (id: string) => node.call("ChangeService/GetChange", { name: `${PRODUCTION}/changes/${id}` });

test("no direct write changes what users get, but a trip and a description do not wait", async () => {
  for (const command of [turnOn("a"), "flag archive a", "segment add beta --unit user-1", "flag force a --unit user-1 --variant on"]) {
    assert.throws(() => node.run(command), /approval/, command);
  }
  node.run("flag set a --update --description Hello");
  node.run("trip f --reason outage");
  assert.throws(() => node.run("resume f --reason over"), /approval/);
  assert.throws(() => as(author, () => node.run("change policy --require-approval=false")));
  assert.equal(await node.variant("a"), "off");
});

test("several operations apply together, and only with another person's approval", async () => {
  const messages: string[] = [];
  const port = await freePort();
  const slack = createServer(async (request, response) => response.end(`${messages.push(await text(request))}`));
  slack.listen(port, "127.0.0.1").unref();
  await node.call("WebhookService/CreateWebhook", {
    webhook: { name: `${PRODUCTION}/webhooks/slack`, url: `http://127.0.0.1:${port}/`, format: "SLACK", events: ["change"] },
  });
  submit("both", `-- ${turnOn("a")} + ${turnOn("b")}`);
  const { review } = await read("both");
  assert.deepEqual(review.audiences.map(({ before, after }: any) => [before, after]), [0, 1].map(() => [{ off: 1 }, { on: 1 }]));
  assert.throws(() => as(author, () => node.run("change approve both")));
  assert.equal(await node.variant("a"), "off");
  await until("a notification", async () => messages.some((message) => message.includes("both")));
  await node.stop();
  await node.start();
  node.run("change approve both");
  assert.deepEqual([await node.variant("a"), await node.variant("b")], ["on", "on"]);
});

test("a change whose flag has changed since its review applies nothing", async () => {
  submit("first", `-- ${turnOn("c")} + ${turnOn("d")}`);
  submit("second", "-- flag force d --unit user-2 --variant on");
  node.run("change approve second");
  assert.notEqual((await read("first")).conflict, "");
  assert.throws(() => node.run("change approve first"));
  assert.equal(await node.variant("c"), "off");
  as(author, () => node.run("change refresh first"));
  assert.throws(() => node.run("change approve first"), /was edited/);
  node.run(`change approve first --etag ${(await read("first")).etag}`);
  assert.equal(await node.variant("c"), "on");
  assert.deepEqual((await node.call("FlagService/GetFlag", { name: `${PRODUCTION}/flags/d` })).forced, { "user-2": "on" });
});

test("a rejected change, and one of a revoked author, never apply", async () => {
  submit("rejected", `-- ${turnOn("e")}`);
  node.run("change reject rejected");
  assert.throws(() => node.run("change approve rejected"));
  submit("orphan", `-- ${turnOn("e")}`, await node.createToken("leaver", "EDIT"));
  node.run("token revoke leaver");
  assert.throws(() => node.run("change approve orphan"));
  assert.equal(await node.variant("e"), "off");
});

test("what was scheduled after single sign-on outlives the session", async () => {
  const expireTime = new Date(Date.now() + 4_000);
  const session = await node.createToken("sso:pm:example.com", "EDIT", { singleSignOn: true, expireTime });
  submit("later", `--at +6s -- ${turnOn("e")}`, session);
  node.run("change approve later");
  assert.equal(await node.variant("e"), "off");
  await until("the schedule", async () => (await read("later")).state !== "SCHEDULED");
  assert.equal(await node.variant("e"), "on");
  assert.throws(() => as(session, () => node.run("flag list")));
});

test("what a review rests on cannot be swapped while it waits", async () => {
  await node.setFlag("g", { defaultVariant: "off" });
  node.run("metric set buy --kind proportion --direction higher");
  node.run("experiment create test --flag g --arm off --arm on --primary-metric buy --policy fixed --new-arm-cap 5%");
  submit("start", "-- experiment start test");
  node.run("experiment edit test --new-arm-cap 100%");
  assert.throws(() => node.run("change approve start"), /test has changed/);

  submit("staff", "--request-approval -- segment set staff --description Staff");
  node.run("segment set staff --description Others");
  assert.match((await read("staff")).conflict, /staff has changed/);

  const campaign = "campaign create g --primary-metric buy --idea on --no-generation";
  assert.throws(() => node.run(campaign), /approval/);
  submit("campaign", `-- ${campaign}`);
  assert.match((await read("campaign")).review.summary, /tests and ships: on/);
});

test("a schedule and a refresh keep the rules that others have added", async () => {
  await node.setFlag("h", { defaultVariant: "off" });
  const addRule = (id: string, options: string, country: string) =>
    as(author, () => node.run(`change submit --id ${id} --reason test ${options}-- flag set h --update --rule`, `country = "${country}" -> on`));
  addRule("scheduled", "--at +5s ", "AT");
  node.run("change approve scheduled");
  addRule("one", "", "BE");
  addRule("other", "", "CH");
  node.run("change approve one");
  await until("the schedule", async () => (await read("scheduled")).state !== "SCHEDULED");
  as(author, () => node.run("change refresh other"));
  node.run(`change approve other --etag ${(await read("other")).etag}`);
  const served = await Promise.all(["AT", "BE", "CH", "DK"].map((country) => node.variant("h", { country })));
  assert.deepEqual(served, ["on", "on", "on", "off"]);
});
