// What a page keeps between visits. Without `localStorage`, or when it is full, it lasts only as long as the page.

/** FNV-1a, so that tokens and user ids are not stored as they are. `crypto.subtle` is missing on pages without TLS. */
export function digest(value: unknown): string {
  let hash = 0xcbf29ce484222325n;
  for (const byte of new TextEncoder().encode(JSON.stringify(value))) {
    hash = BigInt.asUintN(64, (hash ^ BigInt(byte)) * 0x100000001b3n);
  }
  return hash.toString(16);
}

/** The part of `localStorage` that the provider uses. Its methods must not be asynchronous. */
export interface Storage {
  getItem(key: string): string | null | undefined;
  setItem(key: string, value: string): void;
  removeItem(key: string): void;
}

export class Stored<T> {
  private unsaved?: T;

  constructor(
    private readonly key: string,
    private readonly storage?: Storage,
  ) {}

  get(): T | undefined {
    try {
      return this.unsaved ?? JSON.parse((this.storage ?? localStorage).getItem(this.key) ?? "null") ?? undefined;
    } catch {
      return undefined;
    }
  }

  set(value: T | undefined): void {
    try {
      // If the write fails, the old value must not remain.
      const storage = this.storage ?? localStorage;
      storage.removeItem(this.key);
      if (value !== undefined) storage.setItem(this.key, JSON.stringify(value));
      this.unsaved = undefined;
    } catch {
      this.unsaved = value;
    }
  }
}
