// What Node.js offers and an edge runtime lacks.

/** An edge runtime has no exit events. Its `process` is missing, or has methods that throw. */
export const host: NodeJS.Process | undefined = "EdgeRuntime" in globalThis ? undefined : globalThis.process;

/** It comes from `host`, because a bundler would follow an import. Undefined in an edge runtime. */
export const nodeCrypto = host?.getBuiltinModule?.("node:crypto");
