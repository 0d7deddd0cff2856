// Gives components that are rendered on a server the flags of the request's user.
import { type Client, OpenFeature, type Provider, type ResolutionDetails } from "@openfeature/web-sdk";
import { type Answer, details, failure } from "./ofrep.js";

const DOMAIN = "featureops-rendering";
/** The web SDK has one provider for the whole process. Its evaluations are synchronous, so a hook can hand over the flags. */
let current: Answer[] = [];

function resolve<T>(flag: string, fallback: T): ResolutionDetails<T> {
  const answer = current.find(({ key }) => key === flag);
  current = [];
  return answer ? details(answer, fallback) : failure(fallback, "FLAG_NOT_FOUND", `flag '${flag}' does not exist`);
}

const provider: Provider = {
  runsOn: "client",
  metadata: { name: "featureops" },
  resolveBooleanEvaluation: resolve,
  resolveStringEvaluation: resolve,
  resolveNumberEvaluation: resolve,
  resolveObjectEvaluation: resolve,
};

/** Sends no request and reports nothing: the exposure comes from the page, once the user sees it. */
export function renderingClient(answers: Answer[]): Client {
  OpenFeature.setProvider(DOMAIN, provider);
  return OpenFeature.getClient(DOMAIN).addHooks({ before: () => void (current = answers) });
}
