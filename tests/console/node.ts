// A featureops node in a temporary folder, and its JSON API.
import assert from "node:assert/strict";
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

export const PRODUCTION = "environments/production";
const BINARY = resolve(process.env.FEATUREOPS_BIN ?? "target/debug/featureops");
const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("FEATUREOPS_")));

export async function freePort(): Promise<number> {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address() as AddressInfo;
  await once(server.close(), "close");
  return port;
}

export async function until(what: string, isDone: () => Promise<unknown>): Promise<void> {
  const deadline = Date.now() + 60_000;
  while (!(await isDone())) {
    assert(Date.now() < deadline, `timed out waiting for ${what}`);
    await sleep(200);
  }
}

export class Node {
  readonly folder = mkdtempSync(join(tmpdir(), "featureops-console-"));
  url = "";
  token = "";
  /** Further environment variables of the next start. */
  environment: Record<string, string> = {};
  private process?: ChildProcess;

  constructor() {
    process.on("exit", () => {
      this.process?.kill("SIGKILL");
      rmSync(this.folder, { recursive: true, force: true, maxRetries: 3 });
    });
  }

  /** A restart keeps the address and the data. */
  async start(...settings: string[]): Promise<this> {
    this.url ||= `http://127.0.0.1:${await freePort()}`;
    const options = ["log_filter=error", `listen=${new URL(this.url).host}`, ...settings].flatMap((one) => [
      "--set",
      one,
    ]);
    const child = spawn(BINARY, ["serve", ...options], {
      cwd: this.folder,
      env: { ...env, ...this.environment },
      stdio: ["ignore", "pipe", "inherit"],
    });
    this.process = child;
    await Promise.race([once(child.stdout, "data"), once(child, "exit")]);
    assert.equal(child.exitCode, null, "the node did not start");
    return this;
  }

  /** Plays `featureops demo`, and keeps its node. */
  async startDemo(): Promise<this> {
    const port = await freePort();
    this.url = `http://127.0.0.1:${port}`;
    const options = ["demo", "--headless", "--assert", "--keep", "--port", `${port}`];
    const child = spawn(BINARY, options, { env: { ...env, TMPDIR: this.folder }, stdio: ["ignore", "pipe", "inherit"] });
    this.process = child;
    for await (const line of createInterface(child.stdout)) if (line.startsWith("Press Ctrl-C")) return this;
    return assert.fail("the demo did not finish");
  }

  /** Starts another node on a copy of this demo's data. The demo is killed first, because a clean stop deletes its data. */
  async startCopy(): Promise<Node> {
    const saved = join(this.folder, "saved");
    if (this.process?.kill("SIGKILL")) {
      await once(this.process, "exit");
      const [data] = readdirSync(this.folder).filter((name) => name.startsWith("featureops-demo"));
      renameSync(join(this.folder, data), saved);
    }

    const copy = new Node();
    cpSync(saved, join(copy.folder, "data"), { recursive: true });
    return copy.start("data=data");
  }

  async stop(): Promise<void> {
    if (this.process?.kill()) await once(this.process, "exit");
  }

  /** Runs a command: the words of `line`, then `more` as they are. */
  run(line: string, ...more: string[]): void {
    const token = this.token ? { FEATUREOPS_TOKEN: this.token } : {};
    execFileSync(BINARY, ["--server", this.url, ...line.split(" "), ...more], {
      env: { ...env, ...token },
      stdio: "pipe",
    });
  }

  async call(method: string, request: object): Promise<any> {
    const headers = {
      "content-type": "application/json",
      ...(this.token && { authorization: `Bearer ${this.token}` }),
    };
    const response = await fetch(`${this.url}/featureops.v1.${method}`, {
      method: "POST",
      headers,
      body: JSON.stringify(request),
    });
    const text = await response.text();
    assert(response.ok, `${method}: ${text}`);
    return JSON.parse(text);
  }

  /** Sets a boolean flag that is on, unless `fields` say otherwise. */
  async setFlag(key: string, fields: object = {}): Promise<void> {
    const boolean = {
      type: "VALUE_TYPE_BOOLEAN",
      variants: { on: true, off: false },
      defaultVariant: "on",
      safeVariant: "off",
    };
    await this.call("FlagService/SetFlag", { flag: { name: `${PRODUCTION}/flags/${key}`, ...boolean, ...fields } });
  }

  /** Imports boolean flags named `flag-000` and so on, of which every third is on. */
  async importFlags(count: number): Promise<void> {
    const flag = (index: number) => ({ state: "ENABLED", variants: { on: true, off: false }, defaultVariant: index % 3 ? "off" : "on" });
    const flags = Object.fromEntries(Array.from({ length: count }, (_, index) => [`flag-${`${index}`.padStart(3, "0")}`, flag(index)]));
    writeFileSync(join(this.folder, "flags.json"), JSON.stringify({ flags }));
    this.run("flag import", join(this.folder, "flags.json"));
  }

  async variant(flag: string, attributes: object = {}): Promise<string> {
    const context = { targetingKey: "user-1", ...attributes };
    return (await this.call("EvaluationService/Evaluate", { environment: PRODUCTION, flag, context })).variant;
  }

  /** Raises an alarm that needs approval. */
  async proposeRollback(key: string, reason: string): Promise<void> {
    const name = `${PRODUCTION}/flags/${key}`;
    await this.call("AdministrationService/SetFlagAutonomy", {
      name,
      autonomy: { growth: "A2_RECOMMEND", protection: "A2_RECOMMEND" },
    });
    this.run(`--principal agent:monitor alarm ${key} --source monitor --reason`, reason);
  }

  async createToken(id: string, role: string, fields: object = {}): Promise<string> {
    return (await this.call("TokenService/CreateToken", { token: { name: `tokens/${id}`, roles: [role], ...fields } }))
      .secret;
  }
}
