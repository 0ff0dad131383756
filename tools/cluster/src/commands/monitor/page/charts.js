// The charts of rate and latency.

import { find, rounded, setText } from "./dom.js";

const SECONDS_SHOWN = 60;
/** How long a sample stands as the present figure. */
const SECONDS_CURRENT = 5;
const [WIDTH, HEIGHT] = [600, 100];

function showChart(section, points, key, format) {
  const now = points.at(-1).seconds;
  const known = points.filter((point) => point[key] !== null);
  const peak = Math.max(0, ...known.map((point) => point[key]));
  const bar = (point) => {
    const x = WIDTH * (1 - (now - point.seconds) / SECONDS_SHOWN);
    return `M${x - 2} ${HEIGHT}v${-Math.max(3, (HEIGHT * point[key]) / peak)}`;
  };
  find("path", section).setAttribute("d", known.filter((point) => point[key]).map(bar).join(""));
  const current = known.findLast((point) => now - point.seconds < SECONDS_CURRENT)?.[key];
  setText(".figure", Number.isFinite(current) ? format(current) : "–", section);
  setText(".peak", `Last minute: ${peak ? `up to ${format(peak)}` : "nothing measured"}.`, section);
}

export function showCharts({ points }) {
  const time = (ms) => (ms < 1000 ? `${rounded(ms)} ms` : `${rounded(ms / 1000)} s`);
  const perSecond = (rate) => `${rounded(Math.round(rate * 10) / 10)} requests/s`;
  showChart(find("#rate"), points, "rate", perSecond);
  showChart(find("#latency"), points, "latency_ms", time);
}
