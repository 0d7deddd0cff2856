// Keeps a page's unacknowledged batches for the next page.
//
// Tabs share the storage without a lock, so each batch has a key of its own, and no tab rewrites a shared list.
// Two tabs may send the same batch, which counts once because it keeps its id.
import type { Batch } from "./batch.js";
import type { Options } from "./options.js";
import { digest, type Storage } from "./storage.js";

interface Entry {
  /** The servers and the environment that the batch is for. */
  destination: string;
  batch: Batch;
  savedAt: number;
  /** Orders the batches that were saved in the same millisecond. */
  sequence: number;
  /** The page sent the batch as it closed, and knew of no outage. */
  isProbablyDelivered: boolean;
}

type Slot = { key: string; characters: number; entry?: Entry };

/** The keys are fixed, because a `Storage` cannot list its keys. */
const KEYS = Array.from({ length: 128 }, (_, number) => `featureops:events:${number}`);
/** A tenth of what browsers allow a site. */
const MAX_CHARACTERS = 500_000;
/** Nodes remember a limited number of batch ids, so a much later repeat could count twice. */
const MAX_AGE_MS = 3_600_000;
const MAX_AGE_IF_PROBABLY_DELIVERED_MS = 60_000;

function parse(text: string): Entry | undefined {
  try {
    const entry: Entry = JSON.parse(text);
    const { fields, events, metrics } = entry.batch;
    const hasLists = [fields.evaluations, fields.outcomes, metrics].every(Array.isArray);
    const isValid = typeof fields.batchId === "string" && Number.isInteger(events) && events > 0 && hasLists;
    return isValid && Number.isFinite(entry.savedAt) ? entry : undefined;
  } catch {
    return undefined;
  }
}

function holds({ entry }: Slot, batch: Batch): boolean {
  return entry?.batch.fields.batchId === batch.fields.batchId;
}

function isExpired({ savedAt, isProbablyDelivered }: Entry): boolean {
  // The clock may have been set back.
  return Math.abs(Date.now() - savedAt) > (isProbablyDelivered ? MAX_AGE_IF_PROBABLY_DELIVERED_MS : MAX_AGE_MS);
}

export class Outbox {
  private readonly destination: string;
  /** The batches that this page saved or loaded. Others never touch the storage. */
  private readonly known = new WeakSet<Batch>();
  private sequence = 0;

  constructor(
    urls: string[],
    { environment, token }: Options,
    private readonly storage?: Storage,
  ) {
    // Without an environment, the token chooses one.
    this.destination = digest([urls, environment || { token }]);
  }

  /** False if the storage is full or missing. */
  save(batch: Batch, isProbablyDelivered: boolean): boolean {
    const slots = this.slots();
    const own = slots.find((slot) => holds(slot, batch));
    if (own?.entry) {
      this.known.add(batch);
      if (own.entry.isProbablyDelivered && !isProbablyDelivered) this.write(own.key, JSON.stringify({ ...own.entry, isProbablyDelivered }));
      return true;
    }

    const entry: Entry = { destination: this.destination, batch, savedAt: Date.now(), sequence: this.sequence++, isProbablyDelivered };
    const text = JSON.stringify(entry);
    const freeSlots = slots.filter((slot) => !slot.entry);
    const usedCharacters = slots.reduce((sum, slot) => sum + slot.characters, 0);
    if (freeSlots.length === 0 || usedCharacters + text.length > MAX_CHARACTERS) return false;

    // Tabs that close together do not see each other's writes, so each picks at random.
    const { key } = freeSlots[Math.floor(Math.random() * freeSlots.length)];
    this.known.add(batch);
    return this.write(key, text);
  }

  /** The batches for this destination, oldest first. Removes every expired batch, and counts the events that are lost with those. */
  load(): { batches: Batch[]; expiredEvents: number } {
    const entries: Entry[] = [];
    let expiredEvents = 0;
    for (const { key, entry } of this.slots()) {
      if (!entry) continue;
      if (isExpired(entry)) {
        this.write(key, undefined);
        if (!entry.isProbablyDelivered) expiredEvents += entry.batch.events;
      } else if (entry.destination === this.destination) {
        this.known.add(entry.batch);
        entries.push(entry);
      }
    }

    entries.sort((one, other) => one.savedAt - other.savedAt || one.sequence - other.sequence);
    return { batches: entries.map(({ batch }) => batch), expiredEvents };
  }

  remove(batch: Batch): void {
    if (!this.known.has(batch)) return;
    for (const slot of this.slots()) if (holds(slot, batch)) this.write(slot.key, undefined);
  }

  private slots(): Slot[] {
    try {
      return KEYS.map((key) => {
        const text = (this.storage ?? localStorage).getItem(key) ?? "";
        const entry = text ? parse(text) : undefined;
        return { key, entry, characters: entry ? text.length : 0 };
      });
    } catch {
      return [];
    }
  }

  private write(key: string, text: string | undefined): boolean {
    try {
      const storage = this.storage ?? localStorage;
      if (text === undefined) storage.removeItem(key);
      else storage.setItem(key, text);
      return true;
    } catch {
      return false;
    }
  }
}
