// Experiments with a winning, a mixed, an early and a blocked result.
import { type Node, PRODUCTION, until } from "./node.js";

/** By variant: its users, and for each event how many of them send it, with which value. */
type Arms = Record<string, [users: number, events: Record<string, [senders: number, value: number]>]>;

export async function resultOf(node: Node, flag: string): Promise<any> {
  return (await node.call("ExperimentService/GetExperimentStatus", { name: `${PRODUCTION}/experiments/${flag}-test` })).result;
}

export async function runTest(node: Node, flag: string, options: string, arms: Arms, reading: string): Promise<void> {
  await node.setFlag(flag, { defaultVariant: "off" });
  node.run(`experiment run ${flag} ${options}`);
  const [exposures, outcomes]: object[][] = [[], []];
  for (const [variant, [users, events]] of Object.entries(arms)) {
    for (let user = 0; user < users; user++) {
      const unit = `${flag}-${variant}-${user}`;
      exposures.push({ experiment: `${flag}-test`, unit, variant });
      for (const [metric, [senders, value]] of Object.entries(events)) if (user < senders) outcomes.push({ metric, unit, value });
    }
  }
  await node.call("FactService/ReportExposures", { environment: PRODUCTION, exposures });
  await node.call("FactService/ReportOutcomes", { environment: PRODUCTION, outcomes });
  const converted = Object.values(arms).some(([, events]) => Object.keys(events).length > 0);
  await until(`the reading ${reading}`, async () => {
    const result = await resultOf(node, flag);
    return result.reading === reading && (!converted || result.metrics[0]?.cells[1]?.total > 0);
  });
}

export async function runAll(node: Node): Promise<void> {
  const [metrics, now] = ["--metric purchase --secondary refund:lower --secondary purchase:revenue", "--min-duration 0s"];
  const control: Arms[string] = [2_000, { purchase: [200, 40], refund: [20, 1] }];
  const better: Arms[string] = [2_000, { purchase: [320, 40], refund: [19, 1] }];
  await runTest(node, "offer", `${metrics} ${now}`, { off: control, on: [2_000, { purchase: [320, 10], refund: [100, 1] }] }, "MIXED");
  await runTest(node, "reviews", `${metrics} ${now}`, { off: control, on: better }, "BETTER");
  await runTest(node, "gift-wrap", metrics, { off: control, on: better }, "EARLY");
  await runTest(node, "upsell", `${metrics} ${now}`, { off: control, on: [1_400, better[1]] }, "BLOCKED");
}
