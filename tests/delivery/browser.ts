// Chromium, with a page for each web provider. It takes a job per line, and prints a line per read.
import { once } from "node:events";
import { createServer } from "node:http";
import { createInterface } from "node:readline";
import { buildSync } from "esbuild";
import { chromium, type Page } from "playwright-core";
import type { Job } from "./reading.js";

const port = Number(process.argv[2]);
const [bundle] = buildSync({ entryPoints: [new URL("page.js", import.meta.url).pathname], bundle: true, write: false }).outputFiles;
const site = createServer((request, response) => response.end(request.url === "/page.js" ? bundle.text : '<!doctype html><script src="/page.js"></script>'));
await once(site.listen(port, "127.0.0.1"), "listening");
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, chromiumSandbox: process.getuid?.() !== 0 });
const pages = new Map<string, Page>();

/** Each page is a visitor of its own, with its own storage and connections. */
async function open(name: string): Promise<Page> {
  const page = await browser.newPage();
  page.on("console", (message) => message.type() === "log" && console.log(message.text()));
  await page.goto(`http://127.0.0.1:${port}`);
  pages.set(name, page);
  return page;
}

for await (const line of createInterface(process.stdin)) {
  const job = JSON.parse(line) as Job;
  for (const own of job.clients.filter(({ kind }) => kind.startsWith("page"))) {
    const page = pages.get(own.name) ?? (await open(own.name));
    // The stock provider retries a refused stream every second, and fetches the flags each time. That would hide the refusal.
    page.removeAllListeners("response").on("response", (response) => {
      if (response.status() === 401) console.log(JSON.stringify([job.round, own.name, 0, Date.now() / 1_000, "refused", false, `401 for ${response.url()}`]));
    });
    await page.evaluate(`begin(${JSON.stringify(job)}, ${JSON.stringify(own)})`);
  }
}
await browser.close();
process.exit(0);
