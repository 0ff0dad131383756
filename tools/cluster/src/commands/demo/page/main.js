// Fetches the demo's state again and again, and shows it.

import { showCharts } from "./charts.js";
import { poll, setVerdict, showEvents, showRefusals } from "./common.js";
import { showDemo } from "./demo.js";
import { number, sentence, setText } from "./dom.js";
import { showServers } from "./servers.js";
import { showStreams } from "./streams.js";

const POLL_MS = 250;

function showVerdict({ ready, trouble, healthy, needed, servers, warnings }) {
  const count = `${healthy} of ${servers.length} servers ${healthy === 1 ? "is" : "are"} healthy`;
  if (ready) {
    const tone = healthy === servers.length && warnings.length === 0 ? "good" : "warn";
    const atRisk = "Most servers need repair, so it may stop soon.";
    const detail = healthy < needed ? atRisk : `${count}, and ${needed} are enough.`;
    setVerdict(tone, "The cluster orders requests", detail);
  } else {
    const few = `${count}, but ${needed} must agree. It waits rather than risk a wrong order.`;
    const why = healthy < needed ? few : sentence(trouble);
    setVerdict("bad", "The cluster cannot order requests", why);
  }
}

function describeLeader({ sequencer, term, servers }) {
  if (sequencer === null) return "Too few servers answer to name the sequencer.";
  const leads = `Guest ${sequencer} is the sequencer (term ${number(term)}).`;
  return servers[sequencer].answers ? leads : `${leads} It is replaced once a request waits.`;
}

poll(["state.json", "demo.json"], POLL_MS, (state, demo) => {
  showVerdict(state);
  setText("#tolerated", `${state.needed - 1} of the ${state.servers.length}`);
  setText("#quorum", `${state.needed} of ${state.servers.length}`);
  setText("#delivered", number(demo.answered.at(-1)?.order ?? state.delivered));
  setText("#leader", describeLeader(state));
  showEvents(state);
  showServers(state, demo);
  showRefusals(state);
  showCharts(state);
  showStreams(state);
  showDemo(demo);
});
