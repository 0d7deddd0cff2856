// Evaluates the user's flags on the server, and hands them to the page.
// Set FLAGS_URL, FLAGS_TOKEN (role evaluate) and FLAGS_BROWSER_TOKEN. The cookie `user` stands in for your session.
import { FeatureOpsProvider } from "featureops/node";
import { cookies } from "next/headers";
import type { ReactNode } from "react";
import { Flags } from "./flags";

const url = process.env.FLAGS_URL ?? "http://localhost:7400";
const provider = new FeatureOpsProvider({ url, token: process.env.FLAGS_TOKEN, timeoutMs: 1_000 });

export default async function Layout({ children }: { children: ReactNode }): Promise<ReactNode> {
  const user = (await cookies()).get("user")?.value;
  const bootstrap = await provider.bootstrap(user ? { targetingKey: user } : {});
  return (
    <html lang="en">
      <body>
        <Flags bootstrap={bootstrap} url={url} token={process.env.FLAGS_BROWSER_TOKEN}>
          {children}
        </Flags>
      </body>
    </html>
  );
}
