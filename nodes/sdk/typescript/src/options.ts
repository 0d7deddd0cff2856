// The options that both providers take.

export interface Options {
  /**
   * A node or load balancer, such as `http://localhost:7400`. Several, in a list or separated by commas, are tried in turn.
   * In a browser, a path such as `/flags` is on the page's origin.
   */
  url: string | readonly string[];
  token?: string;
  /** Default: the token's environment if it has only one, or else `production`. */
  environment?: string;
  /** The name under which nodes list this application. Default: `OTEL_SERVICE_NAME`, or in a browser the page's host. */
  appName?: string;
  /** How many outcomes, and how many distinct exposures, may wait. Default: 10,000. */
  maxQueue?: number;
  /** Limits a remote evaluation, the first load, a wait for room in the queue and the flush on close. Default: 5,000. */
  timeoutMs?: number;
  /** Hears each problem once, and each change of status. Default: `console.warn`. */
  onWarning?: (message: string) => void;
}

export function timeout({ timeoutMs }: Options): number {
  return timeoutMs ?? 5_000;
}

export class Log {
  private readonly warned = new Set<string>();

  constructor(private readonly options: Options) {}

  always(message: string): void {
    (this.options.onWarning ?? console.warn)(`featureops: ${message}`);
  }

  once(message: string): void {
    if (this.warned.has(message) || this.warned.size >= 100) return;
    this.warned.add(message);
    this.always(message);
  }
}
