// Gives each contender a process of its own, and measures them in turn, so that a busy machine slows all alike.
import { type ChildProcess, fork } from "node:child_process";

const children: ChildProcess[] = [];
process.on("exit", () => children.forEach((child) => child.kill()));

export function start(script: string, words: string[]): ChildProcess {
  const child = fork(new URL(script, import.meta.url).pathname, words);
  children.push(child);
  return child.on("exit", (code) => {
    throw new Error(`${script} ${words[0]} ended with status ${code}`);
  });
}

export function reply(child: ChildProcess): Promise<number> {
  return new Promise((resolve) => child.once("message", resolve));
}

export function ask(child: ChildProcess, question: string | number): Promise<number> {
  child.send(question);
  return reply(child);
}

export function median(values: number[]): number {
  return [...values].sort((one, other) => one - other)[Math.floor(values.length / 2)];
}

/** The results of each measurement, by round. A first round, which warms the compiler up, is left out. */
export async function interleaved(rounds: number, measurements: (() => Promise<number>)[]): Promise<number[][]> {
  const results = measurements.map((): number[] => []);
  for (let round = 0; round <= rounds; round++) {
    for (const [index, measure] of measurements.entries()) results[index].push(await measure());
  }
  return results.map((values) => values.slice(1));
}

/** The median of the ratios within each round. */
export function ratio(values: number[], baseline: number[]): number {
  return median(values.map((value, round) => value / baseline[round]));
}

/** Of all threads of this process. */
export function processorMicroseconds(): number {
  const { user, system } = process.cpuUsage();
  return user + system;
}
