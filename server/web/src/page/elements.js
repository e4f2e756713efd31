// DOM and formatting helpers for the panels. Strings are only ever inserted as text nodes.

const byId = id => document.getElementById(id);

function element(tag, { style, ...properties }, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  Object.assign(made.style, style);
  made.append(...children);
  return made;
}

const note = text => element('p', { className: 'note' }, text);
const verdict = (text, isGood) => element('span', { className: isGood ? '' : 'bad' }, text);
const share = (part, whole) => `${(100 * part / (whole || 1)).toFixed(3)}%`;

// A bar that spans `from` to `to` on a track of length `whole`.
const stretch = (from, to, whole, background = '') =>
  element('i', { style: { left: share(from, whole), width: share(to - from, whole), background } });
const track = (...stretches) => element('div', { className: 'track' }, ...stretches);

// A heading that starts with # marks a numeric column.
function table(headings, rows) {
  const cell = tag => (content, at) => element(tag, { className: headings[at][0] === '#' ? 'number' : '' }, content);
  const row = (tag, cells) => element('tr', {}, ...cells.map(cell(tag)));
  return element('table', {}, row('th', headings.map(it => it.replace('#', ''))), ...rows.map(cells => row('td', cells)));
}

const count = number => Math.round(number).toLocaleString('en');

// Returns a formatter. `units` maps each unit to its conversion factor to the next larger unit.
const scaled = units => value => {
  for (const [unit, next] of Object.entries(units)) {
    if (value < next) return `${value < 100 ? +Number(value).toPrecision(3) : count(value)} ${unit}`;
    value /= next;
  }
};
const bytes = scaled({ B: 1024, KiB: 1024, MiB: 1024, GiB: Infinity });
const duration = scaled({ µs: 1000, ms: 1000, s: 60, min: 60, h: 24, days: Infinity });
const moment = ms => new Date(+ms).toLocaleString();

async function ask(path, patienceSeconds) {
  // Do not resolve against the document's URL: it may contain a password, which fetch rejects.
  const url = new URL(path, location.origin + location.pathname);
  const response = await fetch(url, { headers: { 'X-Ringfort': '1' }, signal: AbortSignal.timeout(patienceSeconds * 1000) });
  const text = await response.text();
  if (!response.ok) throw new Error(text);
  return text;
}
