"use client";
// Reads an experiment's flag, and tracks its metric.
import { useFlag, useTrack } from "@openfeature/react-sdk";
import type { ReactNode } from "react";

export default function Page(): ReactNode {
  const { value } = useFlag("buy-label", "Buy");
  const { track } = useTrack();
  return (
    <button type="button" onClick={() => track("orders")}>
      {value}
    </button>
  );
}
