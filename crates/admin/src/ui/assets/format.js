// Numbers, sizes and times in human units.

/** @type {(n: number) => string} `12,345` */
export const number = (n) => n.toLocaleString("en");

/** @type {(n: number, one: string, many?: string) => string} `1 key`, `2 keys` */
export const plural = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;

/** @type {(n: number) => string} `1 byte`, `1.5 KiB` */
export function bytes(n) {
  if (n < 1024) return plural(n, "byte");
  const power = Math.min(4, Math.floor(Math.log2(n) / 10));
  return `${+(n / 1024 ** power).toFixed(1)} ${["KiB", "MiB", "GiB", "TiB"][power - 1]}`;
}

/** @type {(seconds: number) => string} In the largest fitting unit: `40 s`, `3 min`, `5 h`, `2 days` */
export function duration(seconds) {
  const whole = Math.max(0, Math.round(seconds));
  if (whole < 90) return `${whole} s`;
  if (whole < 5400) return `${Math.round(whole / 60)} min`;
  if (whole < 129600) return `${Math.round(whole / 3600)} h`;
  return `${Math.round(whole / 86400)} days`;
}

/** @type {(names: string[], max?: number) => string} `a, b and 3 more` */
export function list(names, max = 5) {
  const listed = names.slice(0, max).join(", ");
  return names.length > max ? `${listed} and ${number(names.length - max)} more` : listed;
}
