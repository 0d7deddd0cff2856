// Keeps the latest rules on disk, for a start during an outage, and reads the files that `flag export` writes.
// The Python provider has the same formats.
import type { Fields } from "./context.js";
import { host, nodeCrypto } from "./host.js";
import type { Log, Options } from "./options.js";
import { type Change, changesAfter } from "./rules-changes.js";
import { type Difference, type Document, Rules } from "./rules.js";
import { type SetsUpdate, UserSets } from "./user-sets.js";

export interface Held {
  rules: Rules;
  sets: UserSets;
  context: Fields;
  /** Of the rules. An export has none, and no position. */
  digest?: string;
  /** Changes with the rules and with their lists, and so with whatever a node answered under them. */
  version?: string;
  position: number;
  /** When the node's state was current. */
  at: number;
}

type Saved = {
  format: string;
  environment: string;
  /** A fingerprint. Providers up to 0.1.4 save none. */
  token?: string;
  digest: string;
  position: number;
  time: number;
  syncContext: Fields;
  rules: string;
  sets?: SetsUpdate;
};
/** What `flag export --for-tests` writes. */
type TestFile = { format: typeof TEST_FORMAT; rules: Document; syncContext: Fields; sets: SetsUpdate };
type Export = Document & { $evaluators?: Record<string, unknown>; metadata?: Record<string, string | number | boolean> };

const FORMAT = "featureops-rules-1";
const TEST_FORMAT = "featureops-test-rules-1";
/** Unchanged rules are saved again this often if users have signed in, or if a flag has `--stale-after`, which counts from the saved time. */
const REFRESH_MS = 30_000;
const MAX_REFERENCES = 1_000;
/** A smaller file is rewritten for every change. */
const MIN_BYTES_FOR_CHANGES = 64_000;
/** Beyond this size or age, the file of changes is merged into the rules file. */
const MAX_CHANGES_BYTES = 256_000;
const MAX_CHANGES_MS = 600_000;
/** The digest stands within this many bytes of the file's start. */
const HEAD_BYTES = 1_024;

/** Puts in the shared rules. A reference that stays, as in a cycle, takes a node. */
function inlined(targeting: unknown, shared: Record<string, unknown>): unknown {
  let left = MAX_REFERENCES;
  const replace = (_name: string, value: { $ref?: string } | null): unknown =>
    typeof value?.$ref === "string" && Object.hasOwn(shared, value.$ref) && left-- > 0 ? replace("", shared[value.$ref] as object) : value;
  return targeting && JSON.parse(JSON.stringify(targeting, replace));
}

function fromExport({ $evaluators = {}, metadata, ...document }: Export): Held {
  for (const flag of Object.values(document.flags)) {
    flag.metadata = { ...metadata, ...flag.metadata };
    try {
      flag.targeting = inlined(flag.targeting, $evaluators);
    } catch {
      // A shared rule contains itself.
    }
  }
  return { rules: new Rules(document), sets: new UserSets(), context: {}, position: 0, at: 0 };
}

/** Undefined for any other content. */
export function fromTestFile(content: unknown): Held | undefined {
  const { format, rules, syncContext, sets } = (content ?? {}) as TestFile;
  if (format !== TEST_FORMAT) return undefined;
  return { rules: new Rules(rules), sets: new UserSets().updated(sets), context: syncContext, position: 0, at: 0 };
}

/** The module comes from `host`, because a bundler would follow an import, and an edge runtime has none. */
export function fileSystem(): typeof import("node:fs") {
  if (!host?.getBuiltinModule) throw new Error("reading rules from a file needs Node.js, and does not work in an edge runtime");
  return host.getBuiltinModule("node:fs");
}

function fingerprint(token: string | undefined): string {
  const secret = token?.trim();
  return secret ? (nodeCrypto?.hash("sha256", secret).slice(0, 16) ?? "") : "";
}

/** A large file is not rewritten for one flag. The difference is appended to a second file, whose name ends in `.changes`. */
export class RulesFile {
  /** Settles when the latest rules are on disk. */
  written = Promise.resolve();
  private readonly environment: string;
  private readonly token: string;
  private isExport = false;
  private latest?: Held;
  /** The last rules that were to be written whole. */
  private whole?: Held;
  /** The time of the first change since then. */
  private changedAt = Infinity;
  /** What is not on disk yet: these changes, or else everything. */
  private unwritten?: Change[] = [];
  /** The rules file, as this process last saw it. */
  private onDisk?: { digest: string; bytes: number };

  constructor(
    private readonly path: string,
    { environment, token }: Options,
    private readonly log: Log,
  ) {
    this.environment = environment ?? "";
    this.token = fingerprint(token);
  }

  private get changesPath(): string {
    return `${this.path}.changes`;
  }

  read(): Held | undefined {
    try {
      const content: Saved | Export = JSON.parse(fileSystem().readFileSync(this.path, "utf8"));
      const forTests = fromTestFile(content);
      this.isExport = forTests !== undefined || "flags" in content;
      if (!("flags" in content)) return forTests ?? this.fromSaved(content);
      if (JSON.stringify(content).includes('"fractional"')) {
        this.log.once("this export's percentages need a node; for tests, write the file with `flag export --for-tests`");
      }
      return fromExport(content);
    } catch (error) {
      const { code, message } = error as NodeJS.ErrnoException;
      this.log.once(code === "ENOENT" ? `${this.path} has no saved rules yet` : `ignoring the rules in ${this.path} (${message})`);
      return undefined;
    }
  }

  /** `difference` leads from the rules that were saved last to these. Never replaces an export. */
  save(held: Held, difference?: Difference): void {
    const { latest, whole } = this;
    const isOutdated = held.rules.canExpire || held.sets !== whole?.sets;
    const isDue = (isOutdated && held.at - (whole?.at ?? 0) >= REFRESH_MS) || held.at - this.changedAt >= MAX_CHANGES_MS;
    const hasSameLists = latest?.rules === held.rules && held.sets.listsChangedSince(latest.sets).length === 0;
    const isRecent = hasSameLists && !isDue;
    if (this.isExport || (isRecent && latest.digest === held.digest)) return;

    if (isRecent && difference && difference.base === latest.digest && held.position > latest.position) {
      this.unwritten?.push({ position: held.position, time: held.at / 1_000, syncContext: held.context, difference });
      this.changedAt = Math.min(this.changedAt, held.at);
    } else {
      this.unwritten = undefined;
      this.whole = held;
      this.changedAt = Infinity;
    }
    this.latest = held;
    this.written = this.written
      .then(() => this.catchUp())
      .catch(({ code, message }: NodeJS.ErrnoException) => {
        this.log.once(`cannot save the rules to ${this.path} (${code ?? message})`);
        this.latest = undefined;
      });
  }

  private fromSaved({ format, environment, token = this.token, rules: text, sets, ...saved }: Saved): Held {
    if (format !== FORMAT || !Number.isFinite(saved.position + saved.time)) throw new Error("unknown format");
    if (environment !== this.environment) throw new Error("saved for another environment");
    // Without an environment, the token chooses one.
    if (!environment && token !== this.token) throw new Error("saved with another token; set `environment` to keep the rules when tokens change");

    const rules = new Rules(JSON.parse(text));
    const changes = changesAfter(saved, this.readChanges());
    for (const { difference } of changes) rules.apply(difference);
    const { position, time, syncContext } = changes.at(-1) ?? saved;
    const digest = changes.at(-1)?.difference.digest ?? saved.digest;
    return {
      rules,
      sets: sets && /^[\da-f]+$/.test(sets.digest) ? new UserSets().updated(sets) : new UserSets(),
      context: { ...syncContext },
      // It goes into a header.
      digest: /^[!-~]+$/.test(digest) ? digest : undefined,
      position,
      at: Math.min(time * 1_000, Date.now()),
    };
  }

  private readChanges(): string {
    try {
      return fileSystem().readFileSync(this.changesPath, "utf8");
    } catch (error) {
      const { code, message } = error as NodeJS.ErrnoException;
      if (code !== "ENOENT") this.log.once(`the saved rules lack the changes in ${this.changesPath} (${message})`);
      return "";
    }
  }

  private async catchUp(): Promise<void> {
    const changes = this.unwritten;
    this.unwritten = [];
    if (changes?.length === 0 || (changes && (await this.append(changes)))) return;
    // The rules change in place, so only the latest can be written.
    this.unwritten = [];
    if (this.latest) await this.write(this.latest);
  }

  /** False if the whole file is to be written instead, as when a worker that shares it has saved other rules. */
  private async append(changes: Change[]): Promise<boolean> {
    const { onDisk } = this;
    if (!onDisk || onDisk.bytes < MIN_BYTES_FOR_CHANGES) return false;
    const digest = await this.savedDigest().catch(() => undefined);
    const leadsOn = changes.some(({ difference }) => digest === difference.base || digest === difference.digest);
    if (!digest || (digest !== onDisk.digest && !leadsOn)) return false;
    onDisk.digest = digest;

    const file = await fileSystem().promises.open(this.changesPath, "a", 0o600);
    try {
      // The line break in front ends a line that a crash has cut.
      const lines = changes.map((change) => `\n${JSON.stringify({ file: digest, ...change })}\n`).join("");
      if ((await file.stat()).size + lines.length > MAX_CHANGES_BYTES) return false;
      await file.appendFile(lines);
      await file.sync();
      return true;
    } finally {
      await file.close();
    }
  }

  private async savedDigest(): Promise<string | undefined> {
    const file = await fileSystem().promises.open(this.path);
    try {
      const { buffer, bytesRead } = await file.read(Buffer.alloc(HEAD_BYTES));
      return /"digest": ?"([^"]+)"/.exec(buffer.toString("latin1", 0, bytesRead))?.[1];
    } finally {
      await file.close();
    }
  }

  /** Workers may share the path, so each writes a file of its own and renames it. */
  private async write({ rules, sets, context, digest = "", position, at }: Held): Promise<void> {
    const { promises } = fileSystem();
    const temporary = `${this.path}.${Math.random().toString(36).slice(2)}.tmp`;
    const saved: Saved = {
      format: FORMAT,
      environment: this.environment,
      token: this.token,
      digest,
      position,
      time: at / 1_000,
      syncContext: context,
      rules: JSON.stringify(rules.document()),
      sets: sets.asUpdate(),
    };
    const content = JSON.stringify(saved);
    try {
      await promises.writeFile(temporary, content, { mode: 0o600, flag: "wx", flush: true });
      await promises.rename(temporary, this.path);
      await promises.rm(this.changesPath, { force: true });
      this.onDisk = { digest, bytes: content.length };
    } finally {
      await promises.rm(temporary, { force: true });
    }
  }
}
