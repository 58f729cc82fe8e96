// The WebSocket of the terminal and the screen, and their bar. src/terminal.rs describes the
// messages.

/** Unacknowledged messages, and the size of one: the server's limits. */
const WINDOW = 8;
const KEYS_BYTES_MAX = 4096;
const UNSENT_MESSAGES_MAX = 256;
const SILENCE_MS_MAX = 10_000;
/** The server sends nothing while it looks for a controller and the host. */
const OPENING_MS_MAX = 30_000;

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
export const surface = byId("terminal");
const stateText = byId("terminal-state");
const connectButton = byId("terminal-connect");
const enlargeButton = byId("terminal-enlarge");
const url = new URL(surface.dataset.socket ?? "", location.href);
export const isShell = url.searchParams.get("mode") === "shell";
const device = url.searchParams.get("mode") === "screen" ? "screen" : "terminal";
/** An installer disc waits only a few seconds for a key. */
const RETRY_MS_MAX = device === "screen" ? 1_000 : 3_000;

/** @type {Record<string, {text: string, button?: string, retries?: boolean}>} */
const STATES = {
  connecting: { text: "Connecting…" },
  connected: { text: "Connected" },
  "taken-over": { text: "The console was taken over by another session.", button: "Take it back" },
  stopped: { text: `The instance is stopped. The ${device} opens when it runs.`, retries: true },
  lost: { text: "Connection lost. Reconnecting…", retries: true },
  "logged-out": { text: "Logged out" },
  closed: { text: "Closed: ", button: isShell ? "Open a new shell" : "Connect again" },
};

/**
 * @typedef {object} Display
 * @property {() => void} connected
 * @property {(state: string) => void} ended
 * @property {(data: ArrayBuffer, shown: () => void) => void} show
 * @property {() => void} focus
 */

/** @type {Display} */
let display;
/** @type {WebSocket | null} */
let socket = null;
/** @type {(string | Uint8Array<ArrayBuffer>)[]} */
let unsent = [];
let unaccepted = 0;
let failures = 0;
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
export function setState(state, detail = "") {
  const { text = state, button = "" } = STATES[state] ?? {};
  stateText.dataset.state = state;
  if (stateText.textContent !== text + detail) stateText.textContent = text + detail;
  connectButton.textContent = button;
  connectButton.hidden = !button;
}

/** @param {string} state */
export function end(state, detail = "") {
  clearTimeout(timer);
  socket?.close();
  socket = null;
  unsent = [];
  unaccepted = 0;
  setState(state, detail);
  display.ended(state);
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
    display.show(data, () => own === socket && own.send("shown"));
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
    display.connected();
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

/**
 * Only between the display's `connected` and `ended`.
 * @param {string | Uint8Array} input
 */
export function send(input) {
  if (unsent.length + input.length / KEYS_BYTES_MAX > UNSENT_MESSAGES_MAX) {
    return setState("connected", ". Some input was not sent, because it was too much at once.");
  }
  // On a slow link, a pointer has more events than the window has room for.
  const last = unsent.at(-1);
  const joins = last instanceof Uint8Array && typeof input !== "string";
  const all = joins ? Uint8Array.from([...last, ...input]) : input;
  if (joins) unsent.pop();
  for (let at = 0; at < all.length; at += KEYS_BYTES_MAX) {
    unsent.push(all.slice(at, at + KEYS_BYTES_MAX));
  }
  flush();
}

/** @param {KeyboardEvent} event */
function leaveOnKey(event) {
  // Windows reports AltGr as Ctrl and Alt.
  if (!event.ctrlKey || event.altKey) return;
  if (event.key !== "]" && event.code !== "BracketRight") return;
  event.preventDefault();
  event.stopPropagation();
  enlargeButton.focus();
}

/** @param {Display} given */
export function start(given) {
  display = given;
  surface.addEventListener("keydown", leaveOnKey, { capture: true });
  connectButton.addEventListener("click", () => {
    setState("connecting");
    connect();
    display.focus();
  });
  // A class instead of the Fullscreen API, which takes Escape from the guest and which iPhones lack.
  enlargeButton.addEventListener("click", () => {
    const isLarge = byId("terminal-frame").classList.toggle("large");
    enlargeButton.textContent = isLarge ? "Leave full screen" : "Full screen";
    display.focus();
  });
  document.addEventListener("nube-expired", () => end("logged-out"));
  setState("connecting");
  display.focus();
  retry();
}
