// The loop in which an application reads its flags, in Node.js and in a page.
import type { EvaluationDetails } from "@openfeature/core";

type User = Record<string, string>;
export type Own = { name: string; kind: string; urls: string[]; token: string; isKept: boolean };
export type Job = { round: number; clients: Own[]; reads: [string, User][]; user: User; fallback: string; pause: number };
type Client = {
  providerStatus: string;
  getStringDetails(flag: string, fallback: string, user?: object): EvaluationDetails<string> | Promise<EvaluationDetails<string>>;
};

const rounds = new Map<string, number>();
// A page's console is slow, so lines leave in batches.
const lines: string[] = [];
setInterval(() => lines.length && console.log(lines.splice(0).join("\n")), 500);

/** Prints a line per read, until the same client gets its next job. A page's client has its user already. */
export async function keepReading(job: Job, { name, kind, isKept }: Own, client: Client, setProvider: () => Promise<void>): Promise<void> {
  rounds.set(name, job.round);
  // A start that times out on a loaded machine goes on in the background.
  if (!isKept) await setProvider().catch(() => {});
  for (let index = 0; rounds.get(name) === job.round; index = (index + 1) % job.reads.length) {
    const [flag, template] = job.reads[index];
    const user = Object.fromEntries(Object.entries(template).map(([key, value]) => [key, value.replace("*", name)]));
    const details = await client.getStringDetails(flag, job.fallback, kind.startsWith("page") ? undefined : user);
    const isStale = ["STALE", "ERROR"].includes(client.providerStatus) || details.reason === "STALE" || details.flagMetadata.featureopsStale === true;
    const error = details.errorCode ? `${details.errorCode}: ${details.errorMessage}` : null;
    lines.push(JSON.stringify([job.round, name, index, Date.now() / 1_000, details.value, isStale, error]));
    await new Promise((resolve) => setTimeout(resolve, job.pause * 1_000));
  }
}
