// Tells a node's answer from that of a gateway or proxy in front of it, and says why a request failed.

/** An HTTP status, or 0 if there was no response. `GATEWAY` is a refusal that no node gave. */
export type Fault = number | "UNKNOWN_ENVIRONMENT" | "GATEWAY";
type Json = Record<string, unknown>;

const MAX_MESSAGE_CHARACTERS = 300;
const MARKUP = /<[a-z!?/]/i;
const UNTRUSTED_CERTIFICATE = /SELF_SIGNED|UNABLE_TO_(GET_ISSUER|VERIFY)|CERT_UNTRUSTED/;

export function fault(status: Fault, message: string): Error {
  return Object.assign(new Error(message), { status });
}

/** Empty for anything but a JSON object. */
export function objectIn(body: string): Json {
  try {
    const content: unknown = JSON.parse(body);
    return typeof content === "object" && content !== null ? (content as Json) : {};
  } catch {
    return {};
  }
}

/** Whether a node or a relay wrote this error: in OFREP's form, in that of the API, or with the header of its evaluations. */
export function isNodesError({ headers }: Response, body: string): boolean {
  const { errorDetails, code, message, reason, details } = objectIn(body);
  const isOfApi = [code, message, reason].every((field) => typeof field === "string") && Array.isArray(details);
  return typeof errorDetails === "string" || isOfApi || headers.has("featureops-position");
}

/** A JSON error's message, or a short plain text. Empty for anything else, such as a proxy's error page. */
function messageIn(body: string): string {
  if (!body.trimStart().startsWith("{")) return body.length > MAX_MESSAGE_CHARACTERS || MARKUP.test(body) ? "" : body;
  const { errorDetails, message } = objectIn(body);
  const explanation = errorDetails || message;
  return typeof explanation === "string" ? explanation.slice(0, MAX_MESSAGE_CHARACTERS) : "";
}

/** One line about a failed response, for a warning. */
export function describeResponse(status: number, body: string): string {
  return `HTTP ${status} ${messageIn(body)}`.replace(/\s+/g, " ").trim();
}

/** The error for a response that no node wrote. It is an outage, whatever its status. */
export function foreign(response: Response, body: string): Error {
  const { status } = response;
  const described = describeResponse(status, body);
  if (status >= 500) return fault(status, described);

  // The query of a sign-in address may hold a secret, and differs each time.
  const target = (response.redirected ? response.url : response.headers.get("location"))?.replace(/[?#].*/, "");
  const redirect = target ? `, with a redirect to ${target.slice(0, MAX_MESSAGE_CHARACTERS)}` : "";
  const page = response.ok && MARKUP.test(body) ? " with a web page" : "";
  const message = `${described}${page}${redirect}, from a gateway or proxy and not from featureops`;
  return fault([408, 413, 429].includes(status) ? status : "GATEWAY", message);
}

/** The body of a response, if it has the form that a node gives it. */
export async function nodesAnswer<T>(response: Response, hasForm: (content: Json) => boolean): Promise<T> {
  const body = await response.text();
  const content = objectIn(body);
  if (hasForm(content)) return content as T;
  throw isNodesError(response, body) ? new Error(describeResponse(response.status, body)) : foreign(response, body);
}

/** `fetch` says only that it failed. Node.js keeps the reason in `cause`, and a browser tells it to no script. */
export function describeError(error: Error): string {
  const { code, message } = (error.cause ?? {}) as { code?: unknown; message?: string };
  const cause = message?.trim() || code;
  if (UNTRUSTED_CERTIFICATE.test(String(code))) return `${cause}; to trust this certificate, name its authority in NODE_EXTRA_CA_CERTS`;
  if (cause) return `${error.message}: ${cause}`;
  if (!(error instanceof TypeError && "document" in globalThis)) return error.message;
  return `${error.message}; the browser's console shows whether the network, a certificate, a gateway or a missing --cors-origin is the cause`;
}
