// The terminal.

import { byId, isShell, send, setState, start, surface } from "./link.js";

const serialHelp = byId("terminal-serial");
const ctrlButton = byId("terminal-ctrl");
/**
 * What the buttons send for the keys that a phone's keyboard lacks.
 * @type {Record<string, string>}
 */
const KEYS = { Esc: "\x1b", Tab: "\t", Up: "\x1b[A", Down: "\x1b[B" };
const terminal = new Terminal({
  disableStdin: true,
  fontFamily: getComputedStyle(surface).fontFamily,
  fontSize: 14,
  minimumContrastRatio: 4.5,
  scrollback: 5_000,
  theme: { background: "#0b0d12", foreground: "#e3e6ee" },
});
const fit = new FitAddon.FitAddon();
let shells = 0;

/** @param {string | Uint8Array} input */
function type(input) {
  if (!terminal.options.disableStdin) send(input);
}

function sendSize() {
  const { cols, rows } = terminal;
  serialHelp.querySelector("code")?.replaceChildren(`stty cols ${cols} rows ${rows}`);
  type(`size ${cols} ${rows}`);
}

/**
 * Returns whether the key is the guest's.
 * @param {KeyboardEvent} event
 */
function filterKey(event) {
  // Windows reports AltGr as Ctrl and Alt.
  if (!event.ctrlKey || event.altKey || event.type !== "keydown") return true;
  if (event.key !== "c" || !terminal.hasSelection()) return true;
  // The browser copies first. The next Ctrl+C interrupts again.
  setTimeout(() => terminal.clearSelection());
  return false;
}

/**
 * The Ctrl button applies to the next letter.
 * @param {string} text
 */
function withCtrl(text) {
  if (ctrlButton.ariaPressed !== "true" || !/^[@-_a-z]$/.test(text)) return text;
  ctrlButton.ariaPressed = "false";
  return String.fromCharCode(text.charCodeAt(0) & 0x1f);
}

/** @param {string} key */
async function press(key) {
  if (key === "Ctrl") {
    ctrlButton.ariaPressed = String(ctrlButton.ariaPressed !== "true");
  } else if (key === "Paste") {
    // A browser may refuse to read the clipboard, but the user can always paste into a field.
    const text = await navigator.clipboard.readText().catch(() => prompt("Text to paste"));
    terminal.paste(text ?? "");
  } else {
    terminal.input(KEYS[key] ?? "");
  }
  terminal.focus();
}

// The guest is not trusted with links (8) or the clipboard (52).
for (const code of [8, 52]) terminal.parser.registerOscHandler(code, () => true);
terminal.loadAddon(fit);
terminal.attachCustomKeyEventHandler(filterKey);
terminal.onData((text) => type(new TextEncoder().encode(withCtrl(text))));
terminal.onBinary((text) => type(Uint8Array.from(text, (it) => it.charCodeAt(0))));
terminal.onResize(sendSize);
terminal.open(surface);
new ResizeObserver(() => fit.fit()).observe(surface);

byId("terminal-keys").addEventListener("click", ({ target }) => {
  if (target instanceof HTMLButtonElement) press(target.value);
});
byId("terminal-reader").addEventListener("change", ({ target }) => {
  terminal.options.screenReaderMode = target instanceof HTMLInputElement && target.checked;
});

serialHelp.hidden = isShell;
sendSize();
start({
  connected() {
    const isAnother = isShell && shells++ > 0;
    if (isAnother) terminal.reset();
    setState("connected", isAnother ? " to a new shell" : "");
    terminal.options.disableStdin = false;
    sendSize();
  },
  ended(state) {
    terminal.options.disableStdin = true;
    if (state === "logged-out") terminal.reset();
  },
  show: (data, shown) => terminal.write(new Uint8Array(data), shown),
  focus: () => terminal.focus(),
});
