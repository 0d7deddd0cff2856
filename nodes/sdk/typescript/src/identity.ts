// The header by which nodes list the applications that are connected.
import { text } from "./context.js";

/** As in package.json. */
const VERSION = "0.1.5";
const MAX_NAME_CHARACTERS = 64;

/** The value of `x-user-agent`, which the nodes' CORS rules allow. */
export function userAgent(runtime: "node" | "web", mode: "in-process" | "remote", appName: string | undefined): string {
  const sdk = `featureops-${runtime}/${VERSION} mode/${mode}`;
  const name = Array.from(text(appName ?? "").trim()).slice(0, MAX_NAME_CHARACTERS).join("");
  return name ? `${sdk} app/${encodeURIComponent(name)}` : sdk;
}
