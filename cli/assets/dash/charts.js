// Line charts, sparklines and bars. The SVG stretches to its box, and the labels are HTML so that they keep their size.

import { h, redraw } from './dom.js';
import { clock, compact, number, rate } from './format.js';

/** @import { History } from './types.js' */
/** @typedef {{ label: string, values: (number | null)[], colour: string }} Line */

/** The width and height of the SVG coordinate system. */
const SIZE = 1000;
/** A chart spans at least this long, so that the first points do not fill it. */
const SHORTEST_SPAN_MS = 30_000;

/** The chart that the user points at, and the position as a fraction of its width. */
let cursor = { title: '', x: 1 };

/**
 * The rate chart and the backlog chart of the fleet or a topic.
 * @param {History} history
 */
export function trafficCharts({ at_ms: times, sent, consumed, lag, pending }) {
  const rates = [
    { label: 'Sent', values: sent, colour: 'blue' },
    { label: 'Consumed', values: consumed, colour: 'green' },
  ];
  const backlog = [
    { label: 'Lag', values: lag, colour: 'orange' },
    { label: 'Pending', values: pending, colour: 'purple' },
  ];
  return h('div.charts', null, chart('Throughput', times, rates, rate), chart('Backlog', times, backlog, number));
}

/**
 * A small chart without axes, for a table cell.
 * @param {number[]} times
 * @param {(number | null)[]} values
 * @param {string} colour
 */
export function sparkline(times, values, colour) {
  const top = Math.max(1, ...values.map((value) => value ?? 0)) * 1.1;
  return svg('svg.sparkline', paths(positions(times), { label: '', values, colour }, top));
}

/**
 * A horizontal bar. The caller shows the value as text next to it.
 * @param {number} fraction
 * @param {string} colour
 */
export function bar(fraction, colour) {
  return svg('svg.bar', h(`rect.${colour}`, { width: Math.min(fraction, 1) * SIZE, height: SIZE }));
}

/**
 * The legend shows the latest values, or those under the pointer. The arrow keys move that pointer too.
 * @param {string} title
 * @param {number[]} times
 * @param {Line[]} lines
 * @param {(value: number | null) => string} format
 */
function chart(title, times, lines, format) {
  const xs = positions(times);
  const top = roundUp(Math.max(1, ...lines.flatMap((line) => line.values.map((value) => value ?? 0))));
  const isPointed = cursor.title === title;
  const index = isPointed ? nearest(xs, cursor.x * SIZE) : times.length - 1;
  const legend = lines.map(({ label, values, colour }) =>
    h('span', null, h(`i.swatch.${colour}`), `${label} `, h('b', null, format(values[index] ?? null))),
  );
  const grid = [0, 0.5, 1].map((y) => h('line.grid', { x2: SIZE, y1: y * SIZE, y2: y * SIZE }));
  const marker = isPointed && h('line.cursor', { x1: xs[index], x2: xs[index], y2: SIZE });
  const [start, end] = span(times);
  const xLabels = isPointed ? ['', clock(times[index] ?? end), ''] : [start, end].map(clock);
  const plot = { role: 'img', tabindex: 0, 'aria-label': `${title} chart; the arrow keys show earlier values` };
  return h('figure.card.chart', null,
    h('figcaption', null, h('h2', null, title), h('div.legend', null, legend)),
    h('div.y-axis', { 'aria-hidden': 'true' }, [top, top / 2, 0].map((y) => h('span', null, compact(y)))),
    h('div.plot', { ...plot, ...pointing(title, xs, index) },
      svg('svg', [grid, lines.map((line) => paths(xs, line, top)), marker])),
    h('div.x-axis', { 'aria-hidden': 'true' }, xLabels.map((label) => h('span', null, label))),
  );
}

/**
 * The handlers that move the cursor.
 * @param {string} title
 * @param {number[]} xs
 * @param {number} index The point that the legend shows.
 */
function pointing(title, xs, index) {
  const point = (/** @type {number | null} */ x) => {
    cursor = { title: x === null ? '' : title, x: x ?? 1 };
    redraw();
  };
  return {
    onpointermove(/** @type {PointerEvent} */ event) {
      const box = /** @type {Element} */ (event.currentTarget).getBoundingClientRect();
      point((event.clientX - box.left) / box.width);
    },
    onkeydown(/** @type {KeyboardEvent} */ event) {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      const x = step && xs[index + step];
      if (x !== undefined) point(x / SIZE);
    },
    onpointerleave: () => point(null),
    onblur: () => point(null),
  };
}

/**
 * @param {string} selector
 * @param {import('./dom.js').Child} content
 */
function svg(selector, content) {
  return h(selector, { viewBox: `0 0 ${SIZE} ${SIZE}`, preserveAspectRatio: 'none', 'aria-hidden': 'true' }, content);
}

/**
 * A line and the area below it. Unknown values leave gaps.
 * @param {number[]} xs
 * @param {Line} line
 * @param {number} top
 */
function paths(xs, { values, colour }, top) {
  /** @type {[number, number][][]} */
  const runs = [[]];
  values.forEach((value, index) => {
    if (value === null) runs.push([]);
    else runs.at(-1)?.push([xs[index] ?? 0, Math.round(SIZE * (1 - value / top))]);
  });
  const drawn = runs.filter((run) => run.length > 1);
  const stroke = drawn.map((run) => `M${run.join('L')}`);
  const area = drawn.map((run, index) => `${stroke[index]}V${SIZE}H${run[0]?.[0]}Z`);
  return [h(`path.area.${colour}`, { d: area.join('') }), h(`path.stroke.${colour}`, { d: stroke.join('') })];
}

/**
 * @param {number[]} times
 * @returns {[number, number]}
 */
function span(times) {
  const end = times.at(-1) ?? Date.now();
  return [Math.min(times[0] ?? end, end - SHORTEST_SPAN_MS), end];
}

/** @param {number[]} times */
function positions(times) {
  const [start, end] = span(times);
  return times.map((time) => Math.round((SIZE * (time - start)) / (end - start)));
}

/**
 * @param {number[]} xs
 * @param {number} x
 */
function nearest(xs, x) {
  const distances = xs.map((other) => Math.abs(other - x));
  return distances.indexOf(Math.min(...distances));
}

/**
 * The next round number whose half is round too.
 * @param {number} value
 */
function roundUp(value) {
  const unit = 10 ** Math.floor(Math.log10(value));
  return unit * ([2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10);
}
