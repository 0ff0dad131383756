// The diagram of guests, hosts and networks.

import { wallText } from "./common.js";
import { copies, find, number, setText, sum } from "./dom.js";

/** A word and a tone. */
function guestState({ answers, problem, report }, process) {
  if (process === "killed") return [process, "bad"];
  if (process === "paused") return [process, "warn"];
  if (!answers) return ["no answer", "bad"];
  if (report.catching_up) return ["catching up", "warn"];
  return problem ? ["impaired", "warn"] : ["running", "good"];
}

function showBox(box, name, [word, tone]) {
  setText(".name", name, box);
  setText(".state", word, box).className = `state ${tone}`;
  box.dataset.tone = tone;
}

function showGuest(box, id, server, leads, process) {
  showBox(box, `Guest ${id}`, guestState(server, process));
  const follows = box.dataset.tone === "good" ? "Voter" : "Out of action";
  setText(".role", leads ? "★ Sequencer" : follows, box);
  setText(".delivered", number(server.report?.delivered), box);
  setText(".chain", server.report?.chain.slice(0, 6) ?? "–", box);
  setText(".wall", wallText(server.wall), box).classList.toggle("some", server.wall.kind === "none");
}

function nameServers(ids) {
  return ids.length === 0 ? "none" : `server${ids.length === 1 ? "" : "s"} ${ids.join(", ")}`;
}

function showHost(box, id, { answers, report }) {
  const tone = report?.host === "running" ? "good" : "bad";
  showBox(box, `Host ${id}`, answers ? [report.host, tone] : ["no report", ""]);
  const known = answers && report.host !== "stopped";
  setText(".links", known ? nameServers(report.links) : "–", box);
  const counts = report?.refusals.filter(({ by }) => by === "host").map(({ count }) => count);
  setText(".refused", number(counts && sum(counts)), box).classList.toggle("some", !!counts?.[0]);
  return known && report.links.length > 0;
}

export function showServers({ servers, addresses, sequencer }, demo) {
  const columns = copies("#servers", "#server", servers.length);
  servers.forEach((server, id) => {
    const column = columns[id];
    column.dataset.id = id;
    column.title = server.problem ?? "";
    column.classList.toggle("leads", id === sequencer);
    showGuest(find(".guest", column), id, server, id === sequencer, demo.guests[id]);
    const linked = showHost(find(".host", column), id, server);
    setText(".payload code", addresses[id][0], column);
    setText(".trusted code", addresses[id][1], column);
    find(".payload", column).classList.toggle("cut", !server.answers);
    find(".trusted", column).classList.toggle("cut", !linked);
  });
}
