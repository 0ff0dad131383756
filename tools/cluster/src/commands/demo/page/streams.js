// The growing streams.

import { copies, element, find, number, setText, size, sum } from "./dom.js";

const MAX_BLOCKS = 80;
const RECORD_KINDS = ["propose", "vote", "change"];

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
