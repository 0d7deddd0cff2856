// Runs the automaton into which a node compiles a regular expression. Unlike `RegExp`, it cannot backtrack.
// A match may begin at any character, in the last step, and is found on reaching step 0.
import { bytes } from "./context.js";

export type Step =
  | ["match"]
  /** Reads a character in one of these ranges of code points: first, last, first, last and so on. */
  | ["read", number[], number]
  /** Goes on with all of these steps. */
  | ["either", number[]]
  /** Goes on if bit `5 * before + after` of the mask is set, for the sides of the position. */
  | ["between", number, number];

const SIDES = { edge: 0, lineFeed: 1, carriageReturn: 2, word: 3, other: 4 };
const MATCH = 0;
/** A node matches no longer text. */
const MAX_TEXT_BYTES = 4_096;

/** The empty text stands for the end. */
function sideOf(character: string): number {
  if (character === "") return SIDES.edge;
  if (character === "\n") return SIDES.lineFeed;
  if (character === "\r") return SIDES.carriageReturn;
  return /\w/.test(character) ? SIDES.word : SIDES.other;
}

function isInRanges(codePoint: number, ends: number[]): boolean {
  return ends.some((first, at) => at % 2 === 0 && first <= codePoint && codePoint <= ends[at + 1]);
}

export function isFoundIn(steps: Step[], text: string): boolean {
  if (bytes(text) > MAX_TEXT_BYTES) return false;
  /** For each step, the last position at which it was taken, counted from 1. */
  const takenAt = new Uint16Array(steps.length);
  let active: number[] = [];
  let before = SIDES.edge;
  for (const [position, character] of [...text, ""].entries()) {
    const after = sideOf(character);
    const waiting = [...active, steps.length - 1];
    active = [];
    for (let number = waiting.pop(); number !== undefined; number = waiting.pop()) {
      if (number === MATCH) return true;
      if (takenAt[number] === position + 1) continue;
      takenAt[number] = position + 1;
      const step = steps[number];
      if (step[0] === "either") waiting.push(...step[1]);
      else if (step[0] === "between" && (step[1] >> (5 * before + after)) & 1) waiting.push(step[2]);
      else if (step[0] === "read" && isInRanges(character.codePointAt(0) ?? -1, step[1])) active.push(step[2]);
    }
    before = after;
  }
  return false;
}
