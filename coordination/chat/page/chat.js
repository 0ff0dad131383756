// The chat's page. Text from people reaches the document only as text nodes.

const KEPT_MESSAGES = 5000;
const QUIET_MS = 1000;
const RETRY_MS = 1000;
const GONE = "the chat program does not answer; start it, and open the link that it prints";

const $ = (id) => document.getElementById(id);
const link = new URLSearchParams(location.hash.slice(1));
const token = link.get("token") ?? "";
const messages = $("messages");

let topic = "";
let stream;
let retry;
let joined = false;
let unseen = 0;
let wasAtEnd = true;
let lastPlace; // of the last message, until it is reported as read
let state = {};
let sending = Promise.resolve();
let unsaved = 0; // messages that the chat program has not confirmed
const refused = []; // their texts, until they go back into the box
let logRequest;
let audio;

function element(tag, properties, ...children) {
  const node = Object.assign(document.createElement(tag), properties);
  node.append(...children);
  return node;
}

async function call(path, body, signal) {
  const response = await fetch(`/api/${path}`, {
    method: "POST",
    headers: { Authorization: `Bearer ${token}`, "Content-Type": "application/json" },
    body: JSON.stringify({ topic, ...body }),
    signal,
  }).catch(() => Promise.reject(new Error(GONE)));
  if (response.status === 413) throw new Error("the message is too long; send it in parts");
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

function complain(error) {
  $("error").textContent = error?.message ?? "";
}

function render({ name, time, text, own, mention }) {
  const node = element("div", { className: "message" },
    element("bdi", {}, name), " ",
    element("time", { dateTime: time }, time.slice(0, 16).replace("T", " ")),
    element("p", { dir: "auto" }, text));
  node.classList.toggle("own", own);
  node.classList.toggle("mention", mention);
  return node;
}

const isAtEnd = () => messages.scrollHeight - messages.scrollTop - messages.clientHeight < 8;
const scrollToEnd = () => messages.scrollTo(0, messages.scrollHeight);

function noteReading() {
  wasAtEnd = isAtEnd();
  if (joined && wasAtEnd && !document.hidden) {
    unseen = 0;
    if (lastPlace) call("read", { place: lastPlace }).catch(complain);
    lastPlace = undefined;
  }
  $("jump").hidden = unseen === 0 || isAtEnd();
  document.title = `${unseen ? `(${unseen}) ` : ""}${topic} - DifATo chat`;
}

function markUnread() {
  $("unread")?.remove();
  messages.append(element("p", { id: "unread" }, "You stopped here"));
}

function ring() {
  // Browsers allow sound only after a click or a key.
  if (!navigator.userActivation?.hasBeenActive) return;
  audio ??= new AudioContext();
  const tone = new OscillatorNode(audio, { frequency: 880 });
  tone.connect(new GainNode(audio, { gain: 0.1 })).connect(audio.destination);
  tone.start();
  tone.stop(audio.currentTime + 0.15);
}

function append(list) {
  messages.append(...list.map(render));
  lastPlace = list.at(-1)?.place ?? lastPlace;
  while (messages.childElementCount > KEPT_MESSAGES) {
    const first = messages.firstChild;
    if (first.id === "unread") {
      first.textContent = "You stopped earlier; the log has the messages in between";
      first.nextSibling.remove();
    } else first.remove();
  }
}

// Rebuilds a list only if it has changed, and keeps the keyboard's focus in it.
function fill(id, items, before, make) {
  if (JSON.stringify(items) === JSON.stringify(before)) return;
  const focused = document.activeElement.id;
  $(id).replaceChildren(...items.flatMap(make));
  if (focused) $(focused)?.focus();
}

function topicItem(name) {
  const properties = { id: `topic:${name}`, ariaCurrent: String(name === topic) };
  return element("li", {}, element("button", { ...properties, onclick: () => enter(name) }, name));
}

function waitingItem({ number, topic, text }) {
  const onclick = () => call("unsend", { number }).then(restore, complain);
  const button = { id: `waiting:${number}`, ariaLabel: `Take back: ${text}`, onclick };
  return element("li", {},
    element("span", {}, element("b", {}, `Waiting in ${topic}: `), element("bdi", {}, text)),
    element("button", button, "Take back"));
}

const handlers = {
  earlier(event) {
    complain();
    append(event.messages);
  },
  unread: markUnread,
  joined() {
    joined = true;
    $(`topic:${topic}`)?.scrollIntoView({ block: "nearest", inline: "nearest" });
    if ($("unread")) $("unread").scrollIntoView({ block: "center" });
    else scrollToEnd();
    messages.ariaBusy = "false";
    noteReading();
  },
  new({ messages: list }) {
    if (list.length === 0) return;
    const follows = joined && isAtEnd() && !document.hidden;
    if (joined && !follows && unseen === 0) markUnread();
    append(list);
    unseen += list.length;
    if (list.some((message) => message.mention)) ring();
    if (follows) scrollToEnd();
    noteReading();
  },
  problem: ({ text }) => complain(new Error(text)),
  crowded({ text }) {
    stream.close();
    if ($("trouble").textContent !== text) $("trouble").textContent = text;
    retry = setTimeout(listen, RETRY_MS);
  },
  state(now) {
    const follows = isAtEnd();
    fill("topics", now.topics, state.topics, topicItem);
    fill("waiting", now.waiting, state.waiting, waitingItem);
    fill("online", now.online, state.online,
      (name, index) => [index ? ", " : "", element("bdi", {}, name)]);
    if (now.trouble !== state.trouble) $("trouble").textContent = now.trouble;
    $("text").placeholder = now.name ? `Write as ${now.name}` : "";
    state = now;
    if (follows) scrollToEnd();
  },
};

function reset() {
  [joined, unseen, lastPlace, state] = [false, 0, undefined, {}];
  messages.ariaBusy = "true";
  messages.replaceChildren();
}

async function enter(name) {
  try {
    topic = await call("topic", { topic: name });
  } catch (error) {
    return complain(error);
  }
  link.set("topic", topic);
  history.replaceState(null, "", `#${link}`);
  $("topic").textContent = topic;
  $("new-topic").value = "";
  $("text").focus();
  listen();
}

function listen() {
  clearTimeout(retry);
  stream?.close();
  reset();
  stream = new EventSource(`/api/events?${new URLSearchParams({ topic, token })}`);
  stream.onopen = reset;
  stream.onerror = () => { $("trouble").textContent = GONE; };
  stream.onmessage = ({ data }) => {
    const event = JSON.parse(data);
    handlers[event.type](event);
  };
}

function restore(text) {
  $("text").value = [text, $("text").value].filter(Boolean).join("\n");
  $("text").focus();
}

function send() {
  const message = { topic, text: $("text").value.toWellFormed() };
  if (!message.text.trim()) return;
  $("text").value = "";
  complain();
  scrollToEnd();
  const note = element("li", {},
    element("b", {}, "Not saved yet, keep this page open: "), element("bdi", {}, message.text));
  const timer = setTimeout(() => $("unsaved").append(note), QUIET_MS);
  unsaved += 1;
  // One request at a time keeps the order.
  sending = sending.then(() => call("send", message)).catch((error) => {
    refused.push(message.text);
    complain(error);
  }).finally(() => {
    clearTimeout(timer);
    note.remove();
    unsaved -= 1;
    if (unsaved === 0 && refused.length > 0) restore(refused.splice(0).join("\n"));
  });
}

async function showLog() {
  logRequest?.abort();
  const { signal } = logRequest = new AbortController();
  $("found").replaceChildren();
  $("log-status").textContent = "Reading the log";
  try {
    const query = { last: Number($("last").value), name: $("sender").value || null };
    const found = await call("log", query, signal);
    $("found").append(...found.map(render));
    $("found").scrollTo(0, $("found").scrollHeight);
    $("log-status").textContent = `${found.length} shown`;
  } catch (error) {
    if (!signal.aborted) $("log-status").textContent = error.message;
  }
}

const forms = { compose: send, query: showLog, enter: () => enter($("new-topic").value) };
for (const [id, action] of Object.entries(forms)) {
  $(id).onsubmit = (event) => {
    event.preventDefault();
    action();
  };
}
$("text").onkeydown = (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  send();
};
$("open-log").onclick = () => {
  const people = (state.people ?? []).map((name) => new Option(name));
  $("sender").replaceChildren(new Option("everybody", ""), ...people);
  $("log").showModal();
  showLog();
};
$("log").onclose = () => logRequest?.abort();
$("jump").onclick = () => {
  scrollToEnd();
  messages.focus();
};
messages.onscroll = document.onvisibilitychange = noteReading;
window.onresize = () => wasAtEnd && scrollToEnd();
window.onhashchange = () => location.reload();
window.onbeforeunload = (event) => {
  if ($("text").value || unsaved > 0) event.preventDefault();
};
enter(link.get("topic") ?? "");
