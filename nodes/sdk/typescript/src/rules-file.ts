// Keeps the latest rules on disk, for a start during an outage, and reads the files that `flag export` writes.
// The Python provider has the same formats.
import type { Fields } from "./context.js";
import { host } from "./host.js";
import type { Log } from "./options.js";
import { type Document, Rules } from "./rules.js";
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

type Saved = { format: string; environment: string; digest: string; position: number; time: number; syncContext: Fields; rules: string; sets?: SetsUpdate };
/** What `flag export --for-tests` writes. */
type TestFile = { format: typeof TEST_FORMAT; rules: Document; syncContext: Fields; sets: SetsUpdate };
type Export = Document & { $evaluators?: Record<string, unknown>; metadata?: Record<string, string | number | boolean> };

const FORMAT = "featureops-rules-1";
const TEST_FORMAT = "featureops-test-rules-1";
/** Unchanged rules are saved again this often if users have signed in, or if a flag has `--stale-after`, which counts from the saved time. */
const REFRESH_MS = 30_000;
const MAX_REFERENCES = 1_000;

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
  if (!host?.getBuiltinModule) throw new Error("reading rules from a file needs Node.js 20.16 or later, and no edge runtime");
  return host.getBuiltinModule("node:fs");
}

export class RulesFile {
  /** Settles when the latest rules are on disk. */
  written = Promise.resolve();
  private isExport = false;
  private latest?: Held;

  constructor(
    private readonly path: string,
    private readonly environment: string,
    private readonly log: Log,
  ) {}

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

  /** Never replaces an export. */
  save(held: Held): void {
    const { latest } = this;
    const isOutdated = held.rules.canExpire || held.sets !== latest?.sets;
    const isSaved = latest?.rules === held.rules && latest.version === held.version && !(isOutdated && held.at - latest.at >= REFRESH_MS);
    if (this.isExport || isSaved) return;
    this.latest = held;
    this.written = this.written
      .then(() => (this.latest === held ? this.write(held) : undefined))
      .catch(({ code, message }: NodeJS.ErrnoException) => {
        this.log.once(`cannot save the rules to ${this.path} (${code ?? message})`);
        if (this.latest === held) this.latest = undefined;
      });
  }

  private fromSaved({ format, environment, digest, position, time, syncContext, rules, sets }: Saved): Held {
    if (format !== FORMAT || !Number.isFinite(position + time)) throw new Error("unknown format");
    if (environment !== this.environment) throw new Error("saved for another environment");
    // It goes into a header.
    const known = /^[!-~]+$/.test(digest) ? digest : undefined;
    return {
      rules: new Rules(JSON.parse(rules)),
      sets: sets && /^[\da-f]+$/.test(sets.digest) ? new UserSets().updated(sets) : new UserSets(),
      context: { ...syncContext },
      digest: known,
      position,
      at: Math.min(time * 1_000, Date.now()),
    };
  }

  /** Workers may share the path, so each writes a file of its own and renames it. */
  private async write({ rules, sets, context, digest = "", position, at }: Held): Promise<void> {
    const { promises } = fileSystem();
    const temporary = `${this.path}.${Math.random().toString(36).slice(2)}.tmp`;
    const saved: Saved = {
      format: FORMAT,
      environment: this.environment,
      digest,
      position,
      time: at / 1_000,
      syncContext: context,
      rules: JSON.stringify(rules.document),
      sets: sets.asUpdate(),
    };
    try {
      await promises.writeFile(temporary, JSON.stringify(saved), { mode: 0o600, flag: "wx", flush: true });
      await promises.rename(temporary, this.path);
    } finally {
      await promises.rm(temporary, { force: true });
    }
  }
}
