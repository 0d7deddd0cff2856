// The table of awkward values gives the same results through the Node.js provider as at a node.
// An application passes a provider no raw bytes, no event time and no pasted list, so those rows do not apply.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test, type TestContext } from "node:test";
import { applications } from "./application.js";
import { Node } from "./harness.js";

type Row = { name: string; kind: string; json: string; bound?: string; reads?: unknown; refused?: string };

const table: Row[] = JSON.parse(
  readFileSync(new URL("../../../nodes/values/tests/awkward.json", import.meta.url), "utf8"),
);
const VARIANTS = ["other", "same", "below", "above"];
const KEY_RULES = [
  "targetingKey exists -> a",
  "anonymousId exists -> a",
  "targetingKey < 2 -> a",
  "targetingKey = true -> a",
  'targetingKey contains "ada" -> a',
  'targetingKey not in ["true", "ada"] -> a',
  "always -> split a=50%,b=50%",
];

function rowsOf(kind: string): Row[] {
  return table.filter((row) => row.kind === kind && row.json !== undefined);
}

/** A long whole number comes as a bigint, as the manual asks. The type is the one that OpenFeature declares. */
function given({ json }: Row): string {
  const isLong = /^-?\d+$/.test(json) && !Number.isSafeInteger(Number(json));
  const value: unknown = isLong ? BigInt(json) : /^(NaN|-?Infinity)$/.test(json) ? Number(json) : JSON.parse(json);
  return value as string;
}

function rule(row: Row, operator: string, value: unknown, variant: string): object {
  const isRow = { attribute: "row", operator: "EQUALS", values: [row.name] };
  return { conditions: [isRow, { attribute: "value", operator, values: value === null ? [] : [value] }], variant };
}

for (const inProcess of [false, true]) {
  const where = inProcess ? "in-process" : "remote";
  // Both modes count the same users' orders, so each has its node.
  const node = await Node.start("--role evaluate --role track");
  const editor = await node.createToken("editor --role edit");
  const { connected } = applications(node);

  /** What a flag with these rules serves for each row's value, with the row's name. */
  async function variants(t: TestContext, key: string, unnamed: object[], rows: Row[]): Promise<string[][]> {
    const rules = unnamed.map((fields, number) => ({ id: `r${number}`, ...fields }));
    const values = Object.fromEntries(VARIANTS.map((variant) => [variant, variant]));
    const flag = {
      name: `environments/production/flags/${key}`,
      type: "VALUE_TYPE_STRING",
      variants: values,
      defaultVariant: "other",
      rules,
    };
    const headers = { "content-type": "application/json", authorization: `Bearer ${editor}` };
    const written = await fetch(`${node.url}/featureops.v1.FlagService/SetFlag`, {
      method: "POST",
      headers,
      body: JSON.stringify({ flag }),
    });
    assert.equal(written.status, 200, await written.text());

    const relay = await node.relay();
    const { client } = await connected(t, { url: relay.url, inProcess });
    const served: string[][] = [];
    for (const row of rows) {
      served.push([
        row.name,
        await client.getStringValue(key, "fallback", { targetingKey: "ada", row: row.name, value: given(row) }),
      ]);
    }
    assert.equal(relay.requests(`/ofrep/v1/evaluate/flags/${key}`), inProcess ? 0 : rows.length);
    return served;
  }

  test(`reads awkward attributes (${where})`, async (t) => {
    const rows = rowsOf("attribute");
    assert(rows.length >= 14);
    const rules = rows.map((row) => rule(row, row.reads === null ? "NOT_EXISTS" : "EQUALS", row.reads, "same"));
    const expected = rows.map((row) => [row.name, "same"]);
    assert.deepEqual(await variants(t, "attributes", rules, rows), expected);
  });

  test(`orders awkward versions (${where})`, async (t) => {
    const rows = rowsOf("version");
    assert(rows.length >= 6);
    const tests = Object.entries({ LESS: "below", GREATER: "above", GREATER_OR_EQUAL: "same" });
    const rules = rows.flatMap((row) => tests.map(([operator, variant]) => rule(row, operator, row.bound, variant)));
    const expected = rows.map((row) => [row.name, ["below", "same", "above"][Number(row.reads) + 1]]);
    assert.deepEqual(await variants(t, "versions", rules, rows), expected);
  });

  test(`counts the user that an awkward id names, or says why it names nobody (${where})`, async (t) => {
    // JSON.stringify writes a rounded number as digits, which the next test sends.
    const rows = rowsOf("id").filter((row) => row.refused !== "rounded");
    assert(rows.length >= 18);
    const flag = await node.experiment("ids");
    const warnings: string[] = [];
    const { provider, client, serve, buy } = await connected(t, {
      inProcess,
      onWarning: (message) => warnings.push(message),
    });
    const served = await serve(flag, ["first", ...rows.flatMap((row) => row.reads ?? []), "last"]);

    buy(["first"]);
    for (const row of rows) {
      const variant = await client.getStringValue(flag, "fallback", { targetingKey: given(row) });
      if (row.refused === undefined) assert.equal(variant, served[row.reads as string], row.name);
      buy([given(row)]);
    }
    buy(["last"]);
    await provider.flush(60_000);

    await node.expectCounts(flag, served);
    const causes = rows.flatMap((row) => row.refused ?? []);
    assert.equal(provider.dropped, causes.length);
    for (const cause of causes) assert(warnings.join().includes(cause), `${cause}: ${warnings.join("\n")}`);
  });

  test(`gives a flawed key the variant that a node gives (${where})`, async (t) => {
    const flags = [await node.experiment("flawed-keys")];
    const values = "--type string --variant a=a --variant b=b --variant none=none --default none";
    for (const [number, keyRule] of KEY_RULES.entries()) {
      flags.push(`key-${number}`);
      await node.cli(`flag set key-${number} ${values} --rule ${keyRule.replaceAll(" ", "\t")}`);
    }
    const warnings: string[] = [];
    const { client } = await connected(t, { inProcess, onWarning: (message) => warnings.push(message) });

    const headers = { "content-type": "application/json", authorization: `Bearer ${node.token}` };
    for (const flag of flags) {
      for (const key of [true, false, 1.5, 1e17, 2 ** 60, 1e21, ["ada"], { id: "ada" }]) {
        const context = { targetingKey: key as unknown as string, anonymousId: key as unknown as string };
        const request = { method: "POST", headers, body: JSON.stringify({ context }) };
        const ofNode = await (await fetch(`${node.url}/ofrep/v1/evaluate/flags/${flag}`, request)).json();
        assert.equal(await client.getStringValue(flag, "fallback", context), ofNode.value, `${flag}: ${request.body}`);
      }
    }
    assert.match(warnings.join(), /targetingKey is a rounded number/);
  });
}
