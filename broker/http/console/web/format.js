// Numbers and times as people read them, and text for a shell.

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

/** 1268776 -> "1.21 MiB" */
export function bytes(number) {
  if (number == null) return '–';
  let unit = 0;
  while (number >= 999.5 && unit + 1 < UNITS.length) {
    number /= 1024;
    unit += 1;
  }
  const decimals = unit === 0 || number >= 99.95 ? 0 : number >= 9.995 ? 1 : 2;
  return `${number.toFixed(decimals)} ${UNITS[unit]}`;
}

/** 1234567 -> "1,234,567". `Intl.NumberFormat` would take a third of the time until the first view. */
export const count = (number) => (number == null ? '–' : String(Math.round(number)).replace(/\B(?=(\d{3})+$)/g, ','));

/** "1 record", "2 records" */
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? '' : 's'}`;

/** A duration in its two largest units: "3d 4h", "2m 5s". */
export function span(ms) {
  if (ms == null) return '–';
  const seconds = Math.floor(ms / 1000);
  if (seconds >= 86400) return `${Math.floor(seconds / 86400)}d ${Math.floor((seconds % 86400) / 3600)}h`;
  if (seconds >= 3600) return `${Math.floor(seconds / 3600)}h ${Math.floor((seconds % 3600) / 60)}m`;
  if (seconds >= 60) return `${Math.floor(seconds / 60)}m ${seconds % 60}s`;
  return ms === 0 ? '0s' : seconds >= 1 ? `${seconds}s` : `${Math.round(ms)}ms`;
}

export function ago(timestampMs) {
  if (timestampMs == null || timestampMs < 0) return '–';
  const apart = Date.now() - timestampMs;
  return apart >= 0 ? `${span(apart)} ago` : `in ${span(-apart)}`;
}

const two = (number) => String(number).padStart(2, '0');

/** The browser's local time, to the millisecond; the date only where it is not today's. */
export function time(timestampMs, withDate = false) {
  if (timestampMs == null || timestampMs < 0) return '–';
  const at = new Date(timestampMs);
  if (Number.isNaN(at.getTime())) return `${timestampMs} ms`;
  const clock = `${two(at.getHours())}:${two(at.getMinutes())}:${two(at.getSeconds())}`;
  const day = `${at.getFullYear()}-${two(at.getMonth() + 1)}-${two(at.getDate())}`;
  const isToday = at.toDateString() === new Date().toDateString();
  return `${isToday && !withDate ? '' : `${day} `}${clock}.${String(at.getMilliseconds()).padStart(3, '0')}`;
}

/** Milliseconds as the value of a `datetime-local` input. */
export const local = (ms) => (ms ? time(Number(ms), true).slice(0, -4).replace(' ', 'T') : '');

const DURATIONS = [['d', 86400000], ['h', 3600000], ['m', 60000], ['s', 1000], ['ms', 1]];

/** A duration in all its units: "1d 30m". */
function period(ms) {
  const counts = DURATIONS.map(([unit, size], at) => [Math.floor((ms % (DURATIONS[at - 1]?.[1] ?? Infinity)) / size), unit]);
  return counts.filter(([number]) => number > 0).map((part) => part.join('')).join(' ') || '0s';
}

/** A size in the largest unit that divides it: "1,536 KiB". */
function size(number) {
  const unit = number === 0 ? 0 : UNITS.findLastIndex((_, at) => number % 1024 ** at === 0);
  return `${count(number / 1024 ** unit)} ${UNITS[unit]}`;
}

/** A topic's setting as people write it, without rounding: "7d" for 604800000 of `retention_ms`. */
export function setting(name, value) {
  if (!/^\d+$/.test(value)) return value;
  if (Number(value) >= Number.MAX_SAFE_INTEGER) return 'unlimited';
  if (name.endsWith('_bytes')) return size(Number(value));
  return name.endsWith('_ms') ? period(Number(value)) : value;
}

/** Characters without a glyph: controls other than white space, private use, and unassigned ones. */
const UNPRINTABLE = /[^\P{Cc}\t\n\r]|[\p{Co}\p{Cn}]/gu;

export const isPrintable = (text) => text.search(UNPRINTABLE) < 0;

/** Writes characters without a glyph as `\x1b` or `\u{e000}`. */
export const visible = (text) => text.replace(UNPRINTABLE, (character) => {
  const code = character.codePointAt(0);
  return code < 0x80 ? `\\x${code.toString(16).padStart(2, '0')}` : `\\u{${code.toString(16)}}`;
});

/** Text as it is or, if it has characters without a glyph, with escapes for them and for its backslashes. */
export const escaped = (text) => (isPrintable(text) ? text : visible(text.replaceAll('\\', '\\\\')));

/** A word for a POSIX shell. */
export const shell = (text) =>
  /^[\w./:@%+=,-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
