// Formats numbers for display. Each format has a nearly constant width, so that table columns do not jump.

const plain = new Intl.NumberFormat("en");

/** A number with at least three digits. */
function short(number) {
  const digits = number < 9.995 ? 2 : number < 99.95 ? 1 : 0;
  return number === 0 ? "0" : number.toFixed(digits);
}

export const count = (number) => plain.format(Math.round(number));

/** The singular or the plural, whichever fits the number as `count` shows it. */
export const plural = (number, singular, pluralForm = `${singular}s`) =>
  Math.round(number) === 1 ? singular : pluralForm;

/** A number with its noun: "1 key", "1,200 keys". */
export const counted = (number, singular, pluralForm) =>
  `${count(number)} ${plural(number, singular, pluralForm)}`;

export const rate = (number) => (number < 9.95 ? number.toFixed(1) : count(number));

export function milliseconds(number) {
  if (number === null) return "–";
  return number < 999.5 ? `${short(number)} ms` : `${short(number / 1000)} s`;
}

export function bytes(number) {
  if (number < 1024) return `${number} B`;
  let unit = -1;
  for (; number >= 1023.5 && unit < 4; unit += 1) number /= 1024;
  return `${short(number)} ${["KiB", "MiB", "GiB", "TiB", "PiB"][unit]}`;
}

/** A fraction in percent. Only zero is shown as 0 %. */
export function percent(part) {
  if (part === 0) return "0 %";
  const value = 100 * part;
  return value < 0.01 ? "< 0.01 %" : `${short(value)} %`;
}

export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `${minutes} min`;
  const hours = Math.floor(minutes / 60);
  return hours < 48 ? `${hours} h ${minutes % 60} min` : `${Math.floor(hours / 24)} days`;
}

const clock = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const day = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });

/** The time of day; with the date if it is not the day of `now_ms`. */
export function time(ms, now_ms) {
  const isToday = new Date(ms).toDateString() === new Date(now_ms).toDateString();
  return (isToday ? clock : day).format(ms);
}

/** "n1, n2 and n3" */
export const listed = (names) => new Intl.ListFormat("en-GB").format(names);
