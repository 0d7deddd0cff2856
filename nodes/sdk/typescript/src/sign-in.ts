// Links a visitor to the user that they sign in as.
//
// A new targeting key alone may also be a sign-out or another person, so only a context with `anonymous: true` counts as
// a visitor. The first user who follows takes the visitor's id, and nobody else does.
import { type Fields, userOf } from "./context.js";
import { digest, type Storage, Stored } from "./storage.js";

/** The key changed, and neither context says who is a visitor. */
export function mayBeUnlinkedSignIn(previous: Fields, next: Fields): boolean {
  const isSilent = ({ anonymous, anonymousId }: Fields): boolean => anonymous === undefined && anonymousId === undefined;
  return userOf(next) !== undefined && next.targetingKey !== previous.targetingKey && isSilent(previous) && isSilent(next);
}

const COOKIE = "featureops_visitor";
const COOKIE_SECONDS = 365 * 86_400;

/** Removes the cookie if there is no visitor. */
function setCookie(visitor: string | undefined): void {
  const secure = globalThis.location?.protocol === "https:" ? "; Secure" : "";
  try {
    document.cookie = `${COOKIE}=${encodeURIComponent(visitor ?? "")}; Path=/; SameSite=Lax; Max-Age=${visitor ? COOKIE_SECONDS : 0}${secure}`;
  } catch {
    // A phone has no cookies, and a sandboxed frame may not set them.
  }
}

export class SignIn {
  /** Stored, because a sign-in often loads a new page. */
  private readonly device: Stored<{ visitor: string; user?: string }>;

  constructor(
    storage: Storage | undefined,
    private readonly hasCookie: boolean,
  ) {
    this.device = new Stored("featureops:visitor", storage);
  }

  /** Notes that the page has this context now, and adds `anonymousId` if it belongs to the visitor's user. */
  enter(fields: Fields): Fields {
    const key = userOf(fields);
    let device = this.device.get();
    if (!key) return fields;
    if (key !== device?.visitor) {
      if (fields.anonymous === true) this.device.set((device = { visitor: key }));
      else if (device && !device.user) this.device.set((device = { ...device, user: digest(key) }));
    }
    if (!device) return fields;
    const isUser = device.user === digest(key);
    const isTaken = device.user !== undefined && !isUser;
    if (this.hasCookie) setCookie(isTaken ? undefined : device.visitor);
    if (isUser) return { anonymousId: device.visitor, ...fields };
    // A server cannot tell whose cookie it read.
    const { anonymousId, ...unlinked } = fields;
    return this.hasCookie && isTaken && anonymousId === device.visitor ? unlinked : fields;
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
