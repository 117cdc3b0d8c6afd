// Numbers, bytes and times as people read them.

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];

export function count(number) {
  return number.toLocaleString('en');
}

export function bytes(number) {
  let unit = 0;
  while (number >= 1024 && unit < UNITS.length - 1) {
    number /= 1024;
    unit += 1;
  }
  return `${number >= 100 || unit === 0 ? Math.floor(number) : number.toFixed(1)} ${UNITS[unit]}`;
}

// 0 % and 100 % mean none and all.
export function percent(part, whole) {
  const value = whole > 0 ? (100 * part) / whole : 0;
  if (value === 0 || value === 100) return `${value} %`;
  return `${Math.min(99.9, Math.max(0.1, Math.round(value * 10) / 10))} %`;
}

export function plural(number, one, many = `${one}s`) {
  return `${count(number)} ${number === 1 ? one : many}`;
}

const STEPS = [[86400, 'day'], [3600, 'h'], [60, 'min']];

export function duration(seconds) {
  for (const [size, name] of STEPS) {
    if (seconds >= size) {
      const number = Math.floor(seconds / size);
      return name === 'day' ? plural(number, name) : `${number} ${name}`;
    }
  }
  return 'a moment';
}

const CLOCK = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit' });
const WEEKDAY = new Intl.DateTimeFormat('en-GB', { weekday: 'short' });
const DATE = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', year: 'numeric' });

// `today 14:00`, `tomorrow 14:00`, `Thu 14:00` or `3 Mar 2027`.
export function when(time, now) {
  const [at, today] = [new Date(time), new Date(now)];
  const days = Math.round((new Date(at).setHours(0, 0, 0, 0) - new Date(today).setHours(0, 0, 0, 0)) / 86400e3);
  const day = { '-1': 'yesterday', 0: 'today', 1: 'tomorrow' }[days];
  if (day) return `${day} ${CLOCK.format(at)}`;
  return Math.abs(days) < 7 ? `${WEEKDAY.format(at)} ${CLOCK.format(at)}` : DATE.format(at);
}

// Replaces the timestamps in a message of the node with readable times.
export function readable(text, now) {
  return text.replace(/\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g, (time) => when(time, now));
}

export function secondsBetween(earlier, later) {
  return (Date.parse(later) - Date.parse(earlier)) / 1000;
}
