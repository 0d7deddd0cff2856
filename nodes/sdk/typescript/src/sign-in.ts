// Links a visitor to the user that they sign in as.
//
// A new targeting key alone may also be a sign-out or another person, so only a context with `anonymous: true` counts as
// a visitor. The first user who follows takes the visitor's id, and nobody else does.
import type { Fields } from "./context.js";
import { digest, type Storage, Stored } from "./storage.js";

/** The key changed, and neither context says who is a visitor. */
export function mayBeUnlinkedSignIn(previous: Fields, next: Fields): boolean {
  const isSilent = ({ anonymous, anonymousId }: Fields): boolean => anonymous === undefined && anonymousId === undefined;
  return next.targetingKey !== undefined && next.targetingKey !== previous.targetingKey && isSilent(previous) && isSilent(next);
}

export class SignIn {
  /** Stored, because a sign-in often loads a new page. */
  private readonly device: Stored<{ visitor: string; user?: string }>;

  constructor(storage?: Storage) {
    this.device = new Stored("featureops:visitor", storage);
  }

  /** Notes that the page has this context now, and adds `anonymousId` if it belongs to the visitor's user. */
  enter(fields: Fields): Fields {
    const key = fields.targetingKey;
    let device = this.device.get();
    if (!key || key === device?.visitor) return fields;
    if (fields.anonymous === true) this.device.set((device = { visitor: key }));
    else if (device && !device.user) this.device.set((device = { ...device, user: digest(key) }));
    return device?.user === digest(key) ? { anonymousId: device.visitor, ...fields } : fields;
  }
}

/** Variants by flag. */
export type Variants = Record<string, string>;

/** After this time, a node knows an exposure or has lost it. */
const RECENT_MS = 30_000;

/** The variants that experiments just showed to the page's user. Stored, because a sign-in often loads a new page. */
export class RecentExposures {
  private readonly stored: Stored<{ owner: string; variants: Variants; at: number }>;
  /** What this page has noted for its latest key, so that repeated reads do not touch the storage. */
  private noted?: { key: string; variants: Variants };

  constructor(storage?: Storage) {
    this.stored = new Stored("featureops:exposures", storage);
  }

  note(key: string, flag: string, variant: string): void {
    if (this.noted?.key !== key) this.noted = { key, variants: {} };
    if (this.noted.variants[flag] === variant) return;
    this.noted.variants[flag] = variant;
    this.stored.set({ owner: digest(key), variants: { ...this.of(key), [flag]: variant }, at: Date.now() });
  }

  of(key: string | undefined): Variants {
    const latest = key === undefined ? undefined : this.stored.get();
    return latest && latest.owner === digest(key) && Date.now() - latest.at < RECENT_MS ? latest.variants : {};
  }
}
