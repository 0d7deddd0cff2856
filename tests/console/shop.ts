// Fills a node with simulated traffic, so that every page has something to show.
import { setTimeout as sleep } from "node:timers/promises";
import type { Tab } from "./browser.js";
import { type Node, PRODUCTION, until } from "./node.js";

export const PAGES = [
  "",
  ...`ask inbox decisions activity/all digest memory/import flags flags/dark-mode/release?to=off bulk/flags?flag=dark-mode&do=archive environments/copy?env=staging&from=production new/flags flags/new-checkout flags/new-checkout/usage flags/new-checkout/explain
  flags/new-checkout/history flags/new-checkout/settings flags/wallet-pay/guardrails guardrails incidents incidents/1
  stale stale/dark-mode experiments new/experiments new/experiments?flag=dark-mode experiments/button-text
  experiments/button-text/segments experiments/button-text/uplift experiments/button-text/setup decisions decisions/1
  campaigns campaigns/headline new/campaigns?flag=headline new/campaigns?flag=buy-button design design/variations memory memory/patterns metrics
  new/metrics metrics/purchase changes changes/launch segments segments/staff new/segments environments import layers
  flags/new-checkout/environments environments/copy?env=staging&from=production&flag=new-checkout holdouts/year?metric=purchase
  experiments/button-text/explore?by=country experiments/dark-test experiments/dark-test/edit connect connect/applications connect/events
  models cluster audit settings settings/people settings/tokens settings/webhooks settings/history sign-in first-admin`.split(/\s+/),
];

/** The pages whose main content is the result of a form: its fields and its button. */
const FORMS: Record<string, [Record<string, string>, string]> = {
  ask: [{ Question: "Enable new-checkout for 10% of users in Germany" }, "Ask"],
  design: [{ Goal: "Improve purchase conversion" }, "Propose experiments"],
  "design/variations": [{ Element: "Signup button", "Current value": "Sign up" }, "Generate"],
  "flags/new-checkout": [{ Values: "DE, AT, US" }, "Review changes"],
  "flags/new-checkout/explain": [{ "User key": "user-7", Attributes: '{"country": "DE"}' }, "Explain"],
};

/** Opens a page, submits its form if it has one, and returns the status. */
export async function visit(tab: Tab, path: string): Promise<number | undefined> {
  const status = await tab.go(path);
  if (path in FORMS) {
    if (path === "flags/new-checkout") await tab.expand(/country is/);
    await tab.fill(FORMS[path][0]);
    await tab.press(FORMS[path][1]);
  }
  return status;
}

let [seed, users] = [1, 0];
const random = () => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647;

/** New users see a flag, and convert on each metric at their variant's rate. */
async function traffic(node: Node, flag: string, rates: Record<string, Record<string, number>>): Promise<void> {
  const outcomes = [];
  for (let count = 0; count < 300; count++) {
    const unit = `user-${users++}`;
    const attributes = { country: ["DE", "US", "FR"][users % 3], platform: random() < 0.4 ? "ios" : "web" };
    const variant = await node.variant(flag, { targetingKey: unit, ...attributes });
    for (const [metric, rate] of Object.entries(rates))
      outcomes.push({ metric, unit, attributes, value: Number(random() < rate[variant]) });
  }
  await sleep(700);
  if (outcomes.length) await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });
}

function split(basisPoints: number): object {
  return {
    variants: [
      { variant: "on", weightBasisPoints: basisPoints },
      { variant: "off", weightBasisPoints: 10_000 - basisPoints },
    ],
  };
}

function texts(variants: Record<string, string>): object {
  return { type: "VALUE_TYPE_STRING", variants, defaultVariant: "control", safeVariant: "control", owner: "growth" };
}

export async function populate(node: Node): Promise<void> {
  node.run("metric set purchase --kind proportion --direction higher");
  node.run("metric set error --kind proportion --direction lower");
  await node.setFlag("dark-mode", { description: "Dark theme for the storefront", owner: "web" });
  await node.setFlag("search-ranking", {
    description: "Rank results with the new model",
    owner: "search",
    tags: ["backend"],
  });
  await node.setFlag("headline", {
    description: "Headline of the start page",
    ...texts({ control: "Find your next bike" }),
  });
  const checkout = { description: "One-page checkout", owner: "payments", tags: ["web"], defaultVariant: "off" };
  await node.setFlag("new-checkout", checkout);
  const rules = [
    {
      id: "staff",
      conditions: [{ attribute: "email", operator: "ENDS_WITH", values: ["@example.com"] }],
      variant: "on",
    },
    {
      id: "first-markets",
      conditions: [{ attribute: "country", operator: "IN", values: ["DE", "AT"] }],
      split: split(2_500),
    },
  ];
  await node.setFlag("new-checkout", { ...checkout, rules });
  await node.call("ImpactService/SetContextSample", {
    parent: PRODUCTION,
    sample: { attributes: ["country", "platform", "email"] },
  });
  node.run("segment set staff --clause", 'email ends_with "@example.com"');
  node.run("environment set staging --description Staging");
  node.run("layer set checkout");
  node.run("holdout set year --share 2% --everywhere true");
  node.run("experiment create dark-test --flag dark-mode --arm on --arm off --primary-metric purchase");
  node.run("--principal human:growth change submit --id launch --request-approval --reason Launch -- flag set new-checkout --update --default on");
  await runBandit(node);
  await traffic(node, "new-checkout", {});
  await causeIncident(node);
  await node.proposeRollback("search-ranking", "p99 latency has been above 800 ms for 5 minutes");
  await node.call("UpliftService/TrainUplift", { name: `${PRODUCTION}/experiments/button-text` });
  const campaign = {
    name: `${PRODUCTION}/campaigns/headline`,
    flag: "headline",
    primaryMetric: "purchase",
    guardrails: [{ metric: "error" }],
  };
  await node.call("CampaignService/CreateCampaign", { campaign });
  const entries = ["Show customer reviews", "Add a countdown timer", "Remove form fields", "Show star ratings"].map(
    (description, index) => ({
      id: `past-${index + 1}`,
      description,
      effects: [{ metric: "purchase", variant: "treatment", lift: random() * 0.12 - 0.03, standardError: 0.02 }],
    }),
  );
  await node.call("MemoryService/ImportMemory", { name: `${PRODUCTION}/memory-imports/simulated`, entries });
}

async function runBandit(node: Node): Promise<void> {
  const variants = { control: "Buy", "free-shipping": "Buy with free shipping", urgent: "Buy now" };
  await node.setFlag("buy-button", { description: "Text of the button on product pages", ...texts(variants) });
  const experiment = {
    name: `${PRODUCTION}/experiments/button-text`,
    flag: "buy-button",
    hypothesis: "Naming free shipping raises purchases by 10%",
    arms: Object.keys(variants).map((variant) => ({ variant, established: true })),
    policy: "THOMPSON",
    primaryMetric: "purchase",
    guardrails: [{ metric: "error", limitBasisPoints: 5_000 }],
    dimensions: ["country", "platform"],
    controlFloorBasisPoints: 2_000,
    coolDownSeconds: 0,
    plannedUnits: 8_000,
  };
  await node.call("ExperimentService/CreateExperiment", { experiment });
  node.run("experiment start button-text --autonomy A4");
  const purchase = { control: 0.2, "free-shipping": 0.28, urgent: 0.24 };
  const error = { control: 0.06, "free-shipping": 0.05, urgent: 0.06 };
  for (let batch = 0; batch < 20; batch++) await traffic(node, "buy-button", { purchase, error });
}

async function causeIncident(node: Node): Promise<void> {
  node.run("telemetry configure --period 1s");
  const rules = [{ id: "rollout", split: split(2_500) }];
  await node.setFlag("wallet-pay", {
    description: "Pay with a phone wallet",
    owner: "payments",
    defaultVariant: "off",
    rules,
  });
  node.run("guardrail set wallet-pay --metric error");
  for (let batch = 0; batch < 5; batch++) await traffic(node, "wallet-pay", { error: { on: 0.03, off: 0.03 } });
  await until("an incident", async () => {
    await traffic(node, "wallet-pay", { error: { on: 0.4, off: 0.03 } });
    return (await node.call("IncidentService/ListIncidents", { parent: PRODUCTION })).incidents.length;
  });
}
