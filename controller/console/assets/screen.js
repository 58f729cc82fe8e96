// A VM's screen, with noVNC.

import { byId, end, send, setState, start, surface } from "./link.js";
import RFB from "./novnc/core/rfb.js";

const SHIFT = 0xffe1;
const CONTROL = 0xffe3;
/** QEMU turns a symbol into its key on a US keyboard, but does not press Shift for it. */
const SHIFTED = /[A-Z~!@#$%^&*()_+{}|:"<>?]/;
/** QEMU passes on a key event every 10 ms, and drops them once its queue is full. */
const CHARACTER_MS = 50;

const text = /** @type {HTMLInputElement} */ (byId("screen-text"));
const typeButton = /** @type {HTMLButtonElement} */ (byId("screen-type"));

/** What noVNC uses in place of a WebSocket. It sets the handlers. */
class Channel {
  binaryType = "arraybuffer";
  protocol = "";
  readyState = "open";
  onopen = null;
  onerror = null;
  /** @type {(event: {data: ArrayBuffer}) => void} */
  onmessage = () => {};
  /** @type {(event: {code: number}) => void} */
  onclose = () => {};
  send = send;

  close() {
    if (this.readyState === "open") end("lost");
  }
}

/** @type {{rfb: RFB, channel: Channel} | null} */
let viewer = null;

function connected() {
  const channel = new Channel();
  const rfb = new RFB(surface, channel);
  rfb.background = "none";
  rfb.scaleViewport = true;
  rfb.addEventListener("connect", () => {
    surface.querySelector("canvas")?.setAttribute("tabindex", "0");
    setState("connected");
    if (document.activeElement !== text) rfb.focus();
  });
  viewer = { rfb, channel };
}

function ended() {
  const channel = viewer?.channel;
  viewer = null;
  if (!channel) return;
  channel.readyState = "closed";
  channel.onclose({ code: 1000 });
}

async function typeText() {
  const own = viewer;
  if (!own || typeButton.disabled) return;
  const foreign = /[^ -~]/u.exec(text.value);
  setState("connected", foreign ? `. Nothing was typed: a US keyboard has no “${foreign}”.` : "");
  if (foreign) return;
  typeButton.disabled = true;
  own.rfb.focus();
  // What is left after a lost connection stays in the field.
  while (text.value && own === viewer) {
    const isShifted = SHIFTED.test(text.value.charAt(0));
    if (isShifted) own.rfb.sendKey(SHIFT, "ShiftLeft", true);
    own.rfb.sendKey(text.value.charCodeAt(0), null);
    if (isShifted) own.rfb.sendKey(SHIFT, "ShiftLeft", false);
    text.value = text.value.slice(1);
    await new Promise((done) => setTimeout(done, CHARACTER_MS));
  }
  typeButton.disabled = false;
}

typeButton.addEventListener("click", typeText);
text.addEventListener("keyup", ({ key }) => key === "Enter" && typeText());
byId("screen-ctrl-alt-del").addEventListener("click", () => {
  viewer?.rfb.sendCtrlAltDel();
  viewer?.rfb.focus();
});
// After Ctrl+], the release of Ctrl goes to another element.
surface.addEventListener("focusout", () => viewer?.rfb.sendKey(CONTROL, "ControlLeft", false));

start({
  connected,
  ended,
  show(data, shown) {
    viewer?.channel.onmessage({ data });
    shown();
  },
  focus: () => viewer?.rfb.focus(),
});
