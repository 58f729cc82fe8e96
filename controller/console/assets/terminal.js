// The terminal. src/terminal.rs describes the messages of its WebSocket.

/** Unacknowledged messages, and the size of one: the server's limits. */
const WINDOW = 8;
const KEYS_BYTES_MAX = 4096;
const UNSENT_MESSAGES_MAX = 256;
const SILENCE_MS_MAX = 10_000;
/** The server sends nothing while it looks for a controller and the host. */
const OPENING_MS_MAX = 30_000;
const RETRY_MS_MAX = 3_000;

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const frame = byId("terminal-frame");
const surface = byId("terminal");
const stateText = byId("terminal-state");
const connectButton = byId("terminal-connect");
const enlargeButton = byId("terminal-enlarge");
const serialHelp = byId("terminal-serial");
const url = new URL(surface.dataset.socket ?? "", location.href);
const isShell = url.searchParams.get("mode") === "shell";

/** @type {Record<string, {text: string, button?: string, retries?: boolean}>} */
const STATES = {
  connecting: { text: "Connecting…" },
  connected: { text: "Connected" },
  "taken-over": { text: "The console was taken over by another session.", button: "Take it back" },
  stopped: { text: "The instance is stopped. The terminal opens when it runs.", retries: true },
  lost: { text: "Connection lost. Reconnecting…", retries: true },
  "logged-out": { text: "Logged out" },
  closed: { text: "Closed: ", button: isShell ? "Open a new shell" : "Connect again" },
};

const terminal = new Terminal({
  fontFamily: getComputedStyle(surface).fontFamily,
  fontSize: 14,
  minimumContrastRatio: 4.5,
  scrollback: 5_000,
  theme: { background: "#0b0d12", foreground: "#e3e6ee" },
});
const fit = new FitAddon.FitAddon();

/** @type {WebSocket | null} */
let socket = null;
/** @type {(string | Uint8Array<ArrayBuffer>)[]} */
let unsent = [];
let unaccepted = 0;
let failures = 0;
let shells = 0;
/** The watchdog while there is a socket, otherwise the next attempt. */
let timer = 0;

/**
 * @param {() => void} action
 * @param {number} ms
 */
function after(action, ms) {
  clearTimeout(timer);
  timer = setTimeout(action, ms);
}

/** @param {string} state */
function setState(state, detail = "") {
  const { text = state, button = "" } = STATES[state] ?? {};
  stateText.dataset.state = state;
  if (stateText.textContent !== text + detail) stateText.textContent = text + detail;
  connectButton.textContent = button;
  connectButton.hidden = !button;
  terminal.options.disableStdin = state !== "connected";
}

/** @param {string} state */
function end(state, detail = "") {
  clearTimeout(timer);
  socket?.close();
  socket = null;
  unsent = [];
  unaccepted = 0;
  setState(state, detail);
  if (state === "logged-out") terminal.reset();
  if (STATES[state]?.retries) after(retry, Math.min(250 * 2 ** failures++, RETRY_MS_MAX));
}

/** A forgotten tab must not take the console from the one in use. */
function retry() {
  if (document.hidden) after(retry, 500);
  else connect();
}

function connect() {
  const own = new WebSocket(url.href.replace(/^http/, "ws"));
  socket = own;
  own.binaryType = "arraybuffer";
  after(() => end("lost"), OPENING_MS_MAX);
  own.onmessage = ({ data }) => {
    if (own !== socket) return;
    after(() => end("lost"), SILENCE_MS_MAX);
    if (typeof data === "string") return receive(data);
    terminal.write(new Uint8Array(data), () => own === socket && own.send("shown"));
  };
  own.onclose = async () => {
    if (own !== socket) return;
    end("lost");
    // A WebSocket does not tell with which status it was refused.
    const answer = await fetch(url, { method: "HEAD" }).catch(() => null);
    if (answer?.status === 401) end("logged-out");
  };
}

/** @param {string} message */
function receive(message) {
  const [name = "", ...words] = message.split(" ");
  if (name === "accepted") {
    unaccepted -= 1;
    failures = 0;
    flush();
  } else if (name === "connected") {
    const isAnother = isShell && shells++ > 0;
    if (isAnother) terminal.reset();
    setState(name, isAnother ? " to a new shell" : "");
    sendSize();
  } else if (name !== "beat") {
    end(name, words.join(" "));
  }
}

function flush() {
  for (const message of unsent.splice(0, WINDOW - unaccepted)) {
    socket?.send(message);
    unaccepted += 1;
  }
}

/** @param {Uint8Array<ArrayBuffer>} keys */
function type(keys) {
  if (stateText.dataset.state !== "connected") return;
  if (unsent.length + keys.length / KEYS_BYTES_MAX > UNSENT_MESSAGES_MAX) {
    return setState("connected", ". Some input was not sent, because it was too much at once.");
  }
  for (let at = 0; at < keys.length; at += KEYS_BYTES_MAX) {
    unsent.push(keys.subarray(at, at + KEYS_BYTES_MAX));
  }
  flush();
}

function sendSize() {
  const { cols, rows } = terminal;
  serialHelp.querySelector("code")?.replaceChildren(`stty cols ${cols} rows ${rows}`);
  if (stateText.dataset.state !== "connected") return;
  unsent.push(`size ${cols} ${rows}`);
  flush();
}

/**
 * Returns whether the key is the guest's.
 * @param {KeyboardEvent} event
 */
function filterKey(event) {
  // Windows reports AltGr as Ctrl and Alt.
  if (!event.ctrlKey || event.altKey || event.type !== "keydown") return true;
  if (event.key === "]" || event.code === "BracketRight") {
    event.preventDefault();
    enlargeButton.focus();
    return false;
  }
  if (event.key !== "c" || !terminal.hasSelection()) return true;
  // The browser copies first. The next Ctrl+C interrupts again.
  setTimeout(() => terminal.clearSelection());
  return false;
}

// The guest is not trusted with links (8) or the clipboard (52).
for (const code of [8, 52]) terminal.parser.registerOscHandler(code, () => true);
terminal.loadAddon(fit);
terminal.attachCustomKeyEventHandler(filterKey);
terminal.onData((text) => type(new TextEncoder().encode(text)));
terminal.onBinary((text) => type(Uint8Array.from(text, (it) => it.charCodeAt(0))));
terminal.onResize(sendSize);
terminal.open(surface);
new ResizeObserver(() => fit.fit()).observe(surface);

connectButton.addEventListener("click", () => {
  setState("connecting");
  connect();
  terminal.focus();
});
// A class instead of the Fullscreen API, which takes Escape from the guest and which iPhones lack.
enlargeButton.addEventListener("click", () => {
  const isLarge = frame.classList.toggle("large");
  enlargeButton.textContent = isLarge ? "Leave full screen" : "Full screen";
  terminal.focus();
});
byId("terminal-reader").addEventListener("change", ({ target }) => {
  terminal.options.screenReaderMode = target instanceof HTMLInputElement && target.checked;
});
document.addEventListener("nube-expired", () => end("logged-out"));

serialHelp.hidden = isShell;
setState("connecting");
sendSize();
terminal.focus();
retry();
