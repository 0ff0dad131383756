// The charts of rate and latency, and the growing streams.

import { copies, element, find, number, rounded, setText, sum } from "./dom.js";

const SECONDS_SHOWN = 60;
const [WIDTH, HEIGHT] = [600, 100];
const MAX_BLOCKS = 80;
const RECORD_KINDS = ["propose", "vote", "change"];

function showChart(section, points, key, format) {
  const now = points.at(-1).seconds;
  const known = points.filter((point) => point[key] !== null);
  const peak = Math.max(0, ...known.map((point) => point[key]));
  const bar = (point) => {
    const x = WIDTH * (1 - (now - point.seconds) / SECONDS_SHOWN);
    return `M${x - 2} ${HEIGHT}v${-Math.max(3, (HEIGHT * point[key]) / peak)}`;
  };
  find("path", section).setAttribute("d", known.filter((point) => point[key]).map(bar).join(""));
  // The last sample stands for as long as requests flow.
  const current = points.at(-1).rate > 0 ? known.at(-1)?.[key] : points.at(-1)[key];
  setText(".figure", Number.isFinite(current) ? format(current) : "–", section);
  setText(".peak", `Last minute: ${peak ? `up to ${format(peak)}` : "nothing measured"}.`, section);
}

export function showCharts({ points }) {
  const time = (ms) => (ms < 1000 ? `${rounded(ms)} ms` : `${rounded(ms / 1000)} s`);
  const perSecond = (rate) => `${rounded(Math.round(rate * 10) / 10)} requests/s`;
  showChart(find("#rate"), points, "rate", perSecond);
  showChart(find("#latency"), points, "latency_ms", time);
}

function size(bytes) {
  const units = ["bytes", "kB", "MB", "GB", "TB"];
  const step = Math.min(units.length - 1, Math.floor(Math.log10(bytes || 1) / 3));
  return `${rounded(bytes / 1000 ** step)} ${units[step]}`;
}

/** For each row, the counts of records that its blocks already show. */
const drawn = new WeakMap();

export function showStreams({ servers }) {
  const rows = copies("#streams", "#stream", servers.length);
  servers.forEach(({ report }, id) => {
    const [row, tape] = [rows[id], find(".tape", rows[id])];
    setText("b", `Guest ${id}`, row);
    if (!report) return;
    const count = sum(report.records);
    const records = count === 1 ? "1 record" : `${number(count)} records`;
    setText("span", `${records}, ${size(report.stream_bytes)}`, row);
    RECORD_KINDS.forEach((kind, index) => {
      if (report.records[index] > (drawn.get(row)?.[index] ?? 0)) tape.prepend(element("i", kind));
    });
    drawn.set(row, report.records);
    while (tape.children.length > MAX_BLOCKS) tape.lastChild.remove();
  });
}
