// Which rules read which segments, prerequisites and lists, so that a change finds its flags without a search.

export type Kind = "flag" | "segment" | "prerequisite" | "list";

/** Names a part of the rules. A segment and a prerequisite may have the same name. */
export function partName(kind: Kind, name: unknown): string {
  return `${kind} ${name}`;
}

/** The parts that a rule refers to directly. */
function partsReadBy(rule: unknown, found: string[] = []): string[] {
  if (typeof rule !== "object" || rule === null) return found;
  if (Array.isArray(rule)) {
    for (const item of rule) partsReadBy(item, found);
    return found;
  }
  for (const [operator, operand] of Object.entries(rule)) {
    if (operator === "$segment") found.push(partName("segment", operand));
    else if (operator === "$serves") found.push(partName("prerequisite", operand?.[0]));
    else if (operator === "$listed") found.push(partName("list", operand));
    else if (operator !== "$condition") partsReadBy(operand, found);
  }
  return found;
}

export class Readers {
  private readonly byPart = new Map<string, Set<string>>();

  /** Notes that a part has another rule now. Either may be missing. */
  replace(reader: string, before: unknown, after: unknown): void {
    for (const part of partsReadBy(before)) {
      const readers = this.byPart.get(part);
      readers?.delete(reader);
      if (readers?.size === 0) this.byPart.delete(part);
    }
    for (const part of partsReadBy(after)) this.byPart.set(part, (this.byPart.get(part) ?? new Set<string>()).add(reader));
  }

  /** The keys of the flags among these parts, and of those that read one of them, also through other parts. */
  flagsAffectedBy(parts: string[]): string[] {
    const reached = new Set(parts);
    for (const part of reached) for (const reader of this.byPart.get(part) ?? []) reached.add(reader);
    const prefix = partName("flag", "");
    return [...reached].filter((part) => part.startsWith(prefix)).map((part) => part.slice(prefix.length));
  }
}
