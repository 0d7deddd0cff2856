"use client";
// Gives client components the same flags on the server and in the browser.
import { OpenFeatureProvider } from "@openfeature/react-sdk";
import { type Bootstrap, bootstrapClient } from "featureops/web";
import { type ReactNode, useMemo } from "react";

type Props = { bootstrap: Bootstrap; url: string; token?: string; children: ReactNode };

export function Flags({ bootstrap, url, token, children }: Props): ReactNode {
  const client = useMemo(() => bootstrapClient(bootstrap, { url, token }), [bootstrap, url, token]);
  return <OpenFeatureProvider client={client}>{children}</OpenFeatureProvider>;
}
