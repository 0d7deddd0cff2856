// Compiles the package as ES modules and as CommonJS. npm runs this before it packs or installs this folder.
import { execFileSync } from "node:child_process";
import { existsSync, rmSync, writeFileSync } from "node:fs";

const COMPILER = "node_modules/typescript/bin/tsc";

/** Standard output is left to npm, which prints the tarball's name there. @param {string[]} words */
function run(...words) {
  execFileSync(process.execPath, words, { stdio: ["ignore", process.stderr, process.stderr] });
}

// npm installs no tools for a folder that it builds. These options override those that the outer command passes on.
if (!existsSync(COMPILER)) {
  const here = ["--prefix=.", "--global=false", "--dry-run=false", "--include=dev", "--include=peer"];
  run(process.env.npm_execpath, "install", ...here, "--ignore-scripts", "--no-save", "--no-package-lock", "--no-audit", "--no-fund");
}

rmSync("dist", { recursive: true, force: true });
run(COMPILER);
run(COMPILER, "--noCheck", "--module", "commonjs", "--outDir", "dist/cjs");
writeFileSync("dist/cjs/package.json", JSON.stringify({ type: "commonjs" }));
