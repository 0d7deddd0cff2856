// A bounded memory of one value for each flag and user.

const MAX_ID_LENGTH = 256;

/** Holds at least the `generation` values that were last set or read, and at most twice as many. */
export class PerUser<T> {
  private young = new Map<string, Map<string, T>>();
  private old = new Map<string, Map<string, T>>();
  private youngSize = 0;

  constructor(private readonly generation: number) {}

  get(flag: string, user: string | undefined): T | undefined {
    if (user === undefined) return undefined;
    const recent = this.young.get(flag)?.get(user);
    if (recent !== undefined) return recent;

    const older = this.old.get(flag)?.get(user);
    if (older !== undefined) this.set(flag, user, older);
    return older;
  }

  set(flag: string, user: string | undefined, value: T): void {
    if (!user || user.length > MAX_ID_LENGTH) return;
    if (this.youngSize >= this.generation) this.age();
    let users = this.young.get(flag);
    if (!users) this.young.set(flag, (users = new Map()));
    const sizeBefore = users.size;
    this.youngSize += users.set(user, value).size - sizeBefore;
  }

  clear(): void {
    this.age();
    this.age();
  }

  private age(): void {
    this.old = this.young;
    this.young = new Map();
    this.youngSize = 0;
  }
}
