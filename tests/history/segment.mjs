// Sends events with Segment's official Node.js library. Usage: node segment.mjs URL WRITE_KEY
import { Analytics } from "@segment/analytics-node";

const [host, writeKey] = process.argv.slice(2);
const analytics = new Analytics({ host, writeKey });
analytics.on("error", (error) => {
  console.error(error);
  process.exitCode = 1;
});
analytics.identify({ anonymousId: "visitor-2", userId: "node-user", traits: { plan: "pro" } });
analytics.page({ userId: "node-user", name: "Cart" });
analytics.group({ userId: "node-user", groupId: "team" });
for (const messageId of ["first", "first", "second"]) {
  analytics.track({ userId: "node-user", event: "Order Completed", properties: { total: 7 }, messageId });
}
await analytics.closeAndFlush();
