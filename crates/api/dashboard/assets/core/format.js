// Numbers, times and commands as the dashboard writes them.

/** The manager's time minus the browser's, in seconds. */
export const clock = { offset: 0 };
export const now = () => Date.now() / 1000 + clock.offset;

const NUMBER = new Intl.NumberFormat('en');
const ROUNDED = new Intl.NumberFormat('en', { maximumSignificantDigits: 3 });

/** @param {number} value */
export const number = (value) => NUMBER.format(value);
/** @param {number} value */
export const rounded = (value) => ROUNDED.format(value);
/** @param {number} value @param {string} noun */
export const count = (value, noun) => `${number(value)} ${noun}${value === 1 ? '' : 's'}`;
/** @param {number} part @param {number} whole */
export const percent = (part, whole) => `${whole ? Math.round((100 * part) / whole) : 0}%`;

/** In cores, or thousandths of one as Kubernetes writes them. @param {number} value */
export const cores = (value) =>
  (value && value < 1 ? `${Math.round(value * 1000)}m` : rounded(value));

/** CPU in use, as a share of one core like in `docker stats`. @param {number} value */
export const coreShare = (value) =>
  (value && value < 0.0005 ? '<0.1%' : `${number(+(100 * value).toFixed(value < 0.1 ? 1 : 0))}%`);

/** @param {number} value */
export function bytes(value) {
  const power = Math.max(0, Math.min(5, Math.floor(Math.log2(value * 1.024) / 10)));
  return `${rounded(value / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'][power]}`;
}

/** @param {number} seconds */
export function duration(seconds) {
  if (seconds < 60) return `${Math.max(0, Math.floor(seconds))} s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.floor(seconds / 3600)} h` : `${Math.floor(seconds / 86_400)} d`;
}

/** @param {number | undefined} at */
export const age = (at) => (at ? duration(now() - at) : '');
/** Seconds since 1970 of a time of the Kubernetes API. @param {string | undefined} text */
export const seconds = (text) => Date.parse(text ?? '') / 1000 || undefined;
/** @param {number} at */
export const time = (at) => new Date(at * 1000).toTimeString().slice(0, 8);
/** @param {number} at */
export const date = (at) => new Date(at * 1000).toLocaleString('sv');

/** To the minute. @param {number | undefined} at */
export const minute = (at) => (at ? date(at).slice(0, 16) : '');

/** A word for a shell. @param {string} word */
export const quote = (word) =>
  (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

/** The options of a command that have a value. @param {Record<string, string | undefined>} options */
export const flags = (options) =>
  Object.entries(options).map(([name, value]) => (value ? ` --${name} ${quote(value)}` : '')).join('');

/** Without the registry's name and the digest. @param {string} image */
export const shortImage = (image) => image.replace(/@.*/, '').replace(/^[^/]*[.:][^/]*\/(library\/)?/, '');
