// Keeps the latest rules on disk, for a start during an outage. The Python provider has the same format.
import type { Fields } from "./context.js";
import type { Log } from "./options.js";
import { type Document, Rules } from "./rules.js";

/** `at` is when the node's state was current. Rules from an export have no digest and no position. */
export type Held = { rules: Rules; context: Fields; digest?: string; position: number; at: number };
type Saved = { format: string; environment: string; digest: string; position: number; time: number; syncContext: Fields; rules: string };
type Export = Document & { $evaluators?: Record<string, unknown>; metadata?: Record<string, string | number | boolean> };

const FORMAT = "featureops-rules-1";
/** Unchanged rules are saved again this often if a flag has `--stale-after`, which counts from the saved time. */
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
  return { rules: new Rules(document), context: {}, position: 0, at: 0 };
}

export class RulesFile {
  /** Settles when the latest rules are on disk. */
  written = Promise.resolve();
  private isExport = false;
  private latest?: Held;

  /** The modules come from `host`, because a bundler would follow an import, and an edge runtime has none of them. */
  constructor(
    private readonly path: string,
    private readonly environment: string,
    private readonly log: Log,
    private readonly host: NodeJS.Process | undefined,
  ) {}

  read(): Held | undefined {
    try {
      const content: Saved | Export = JSON.parse(this.fs.readFileSync(this.path, "utf8"));
      this.isExport = "flags" in content;
      return "flags" in content ? fromExport(content) : this.fromSaved(content);
    } catch (error) {
      const { code, message } = error as NodeJS.ErrnoException;
      this.log.once(code === "ENOENT" ? `${this.path} has no saved rules yet` : `ignoring the rules in ${this.path} (${message})`);
      return undefined;
    }
  }

  /** Never replaces an export. */
  save(held: Held): void {
    const { latest } = this;
    const isSaved = latest?.rules === held.rules && !(held.rules.canExpire && held.at - latest.at >= REFRESH_MS);
    if (this.isExport || isSaved) return;
    this.latest = held;
    this.written = this.written
      .then(() => (this.latest === held ? this.write(held) : undefined))
      .catch(({ code, message }: NodeJS.ErrnoException) => {
        this.log.once(`cannot save the rules to ${this.path} (${code ?? message})`);
        if (this.latest === held) this.latest = undefined;
      });
  }

  private get fs(): typeof import("node:fs") {
    if (!this.host?.getBuiltinModule) throw new Error("rulesFile needs Node.js 20.16 or later, and no edge runtime");
    return this.host.getBuiltinModule("node:fs");
  }

  private fromSaved({ format, environment, digest, position, time, syncContext, rules }: Saved): Held {
    if (format !== FORMAT || !Number.isFinite(position + time)) throw new Error("unknown format");
    if (environment !== this.environment) throw new Error("saved for another environment");
    // It goes into a header.
    const known = /^[!-~]+$/.test(digest) ? digest : undefined;
    return { rules: new Rules(JSON.parse(rules)), context: { ...syncContext }, digest: known, position, at: Math.min(time * 1_000, Date.now()) };
  }

  /** Workers may share the path, so each writes a file of its own and renames it. */
  private async write({ rules, context, digest = "", position, at }: Held): Promise<void> {
    const [{ promises }, environment, temporary] = [this.fs, this.environment, `${this.path}.${Math.random().toString(36).slice(2)}.tmp`];
    const saved: Saved = { format: FORMAT, environment, digest, position, time: at / 1_000, syncContext: context, rules: JSON.stringify(rules.document) };
    try {
      await promises.writeFile(temporary, JSON.stringify(saved), { mode: 0o600, flag: "wx", flush: true });
      await promises.rename(temporary, this.path);
    } finally {
      await promises.rm(temporary, { force: true });
    }
  }
}
