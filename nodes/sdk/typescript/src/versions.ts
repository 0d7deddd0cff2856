// flagd's `sem_ver` operator, with the ordering of semver.org.

const NUMBER = "(0|[1-9]\\d*)";
const LABEL = "(?:0|[1-9]\\d*|\\d*[A-Za-z-][\\dA-Za-z-]*)";
const REST = `(?:-(${LABEL}(?:\\.${LABEL})*))?(?:\\+[\\dA-Za-z-]+(?:\\.[\\dA-Za-z-]+)*)?`;
const VERSION = new RegExp(`^[vV]?${NUMBER}(?:\\.${NUMBER}(?:\\.${NUMBER}${REST})?)?$`);

type Parts = { numbers: string[]; labels?: string[] };

function parse(text: string): Parts | undefined {
  const found = VERSION.exec(text);
  return found ? { numbers: [1, 2, 3].map((at) => found[at] ?? "0"), labels: found[4]?.split(".") } : undefined;
}

/** Numbers come before other labels, and a list comes before a longer one that starts with it. */
function order(ones: string[], others: string[]): number {
  const at = ones.findIndex((one, place) => one !== others[place]);
  if (at < 0 || at >= others.length) return ones.length - others.length;
  const [one, other] = [ones[at], others[at]];
  const [isNumber, isOtherNumber] = [/^\d+$/.test(one), /^\d+$/.test(other)];
  if (isNumber !== isOtherNumber) return isNumber ? -1 : 1;
  return (isNumber && one.length - other.length) || (one < other ? -1 : 1);
}

/** Null if either is no version, or the operator is unknown. */
export function compareVersions(text: string, operator: string, otherText: string): boolean | null {
  const [one, other] = [parse(text), parse(otherText)];
  if (!one || !other) return null;
  const byLabels = one.labels && other.labels ? order(one.labels, other.labels) : Number(!one.labels) - Number(!other.labels);
  const sign = order(one.numbers, other.numbers) || byLabels;
  const share = (count: number): boolean => order(one.numbers.slice(0, count), other.numbers.slice(0, count)) === 0;
  const results = { "=": sign === 0, "!=": sign !== 0, "<": sign < 0, "<=": sign <= 0, ">": sign > 0, ">=": sign >= 0, "^": share(1), "~": share(2) };
  return Object.hasOwn(results, operator) ? results[operator as keyof typeof results] : null;
}
