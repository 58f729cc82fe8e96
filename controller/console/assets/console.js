// Keeps a page current, and previews its form. Every page also works without this script.

/** src/events.rs sends an event at least every 8 s. */
const SILENCE_MS_MAX = 10_000;
/** Longer than the server's limit on a call. */
const REQUEST_MS_MAX = 20_000;
const RETRY_MS_MAX = 4_000;
const DEBOUNCE_MS = 150;
const REFRESH_GAP_MS = 1_000;
/** A form has at most 512 KiB, and encoding triples a text. */
const FILE_KIB_MAX = 128;
const ATTACHMENT_KIB_MAX = 1024;

/** @param {string} id */
const byId = (id) => document.getElementById(id);
const content = byId("content");
const form = /** @type {HTMLFormElement | null} */ (byId("form"));

// Times

/** The server writes times in UTC, with seconds and `Z`, or with minutes and `UTC`. */
const UTC_TIME = /\b(\d{4}-\d\d-\d\d)[ T](\d\d:\d\d)(?::\d\d(?:\.\d+)?Z| UTC)/g;
/** Swedish writes dates as ISO 8601 does, which also sorts. */
const LOCAL_TIME = new Intl.DateTimeFormat("sv-SE", { dateStyle: "short", timeStyle: "short" });
const ZONE_NAME = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });

/**
 * @param {string} utc
 * @param {string} day
 * @param {string} minute
 */
function inOwnZone(utc, day, minute) {
  const time = new Date(`${day}T${minute}Z`);
  if (Number.isNaN(time.getTime())) return utc;
  const zone = ZONE_NAME.formatToParts(time).find((part) => part.type === "timeZoneName");
  return `${LOCAL_TIME.format(time)} ${zone?.value ?? ""}`;
}

/**
 * Shows a page's times in the reader's zone. Code, logs and what is typed stay as they are.
 * @param {Document} page
 */
function localizeTimes(page) {
  const texts = page.createTreeWalker(page.body, NodeFilter.SHOW_TEXT);
  for (let text = texts.nextNode(); text; text = texts.nextNode()) {
    if (text.parentElement?.closest("code, pre, textarea, .log")) continue;
    const local = text.textContent?.replace(UTC_TIME, inOwnZone) ?? "";
    if (local !== text.textContent) text.textContent = local;
  }
}

// Morphing

/**
 * Old and new nodes with the same key are the same thing. It reads attributes, because a form's
 * properties are hidden by fields of the same name.
 * @param {Node} node
 */
function keyOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  const control = node.matches(".field, .choice") ? node.querySelector("[name]") : node;
  const parts = [
    node.nodeName,
    node.getAttribute("id"),
    node.classList[0],
    control?.getAttribute("name"),
    node.matches(".choice, option") && control?.getAttribute("value"),
    node.matches("tr") && node.querySelector("a")?.getAttribute("href"),
    node.matches(".card") && node.querySelector("h2")?.textContent,
  ];
  return parts.join(" ");
}

/**
 * @param {Element} old
 * @param {Element} fresh
 */
function morphAttributes(old, fresh) {
  for (const name of new Set([...old.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const isKept =
      name === "open" ||
      (name === "value" && old.matches("input")) ||
      (name.startsWith("aria-") && old.hasAttribute("aria-invalid"));
    const value = fresh.getAttribute(name);
    if (isKept || value === old.getAttribute(name)) continue;
    if (value === null) old.removeAttribute(name);
    else old.setAttribute(name, value);
  }
}

/**
 * @param {Element} old
 * @param {Element} fresh
 */
function morphChildren(old, fresh) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  const problem = form?.contains(old) ? old.querySelector(":scope > #problem") : null;
  for (const child of old.childNodes) {
    const key = keyOf(child);
    if (!unused.has(key)) unused.set(key, []);
    if (child !== problem) unused.get(key)?.push(child);
  }
  const wanted = [...fresh.childNodes].map((child) => {
    const match = unused.get(keyOf(child))?.shift();
    if (match) morph(match, child);
    return match ?? child;
  });
  for (const child of [...unused.values()].flat()) child.remove();
  let next = old.firstChild;
  for (const child of wanted) {
    // A moved element loses its focus and scroll position, so other nodes make way for it.
    const isPlaced = child instanceof Element && child.parentNode === old;
    while (next && next !== child) {
      const passed = next;
      const yields = isPlaced && (passed instanceof Text || child.matches(":focus-within"));
      if (passed !== problem && !yields) break;
      next = passed.nextSibling;
      if (passed !== problem) passed.remove();
    }
    if (child === next) next = child.nextSibling;
    else old.insertBefore(child, next);
  }
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function morph(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (old instanceof CharacterData && fresh instanceof CharacterData) {
    // Appending keeps a selection.
    if (fresh.data.startsWith(old.data)) old.appendData(fresh.data.slice(old.length));
    else old.data = fresh.data;
  } else if (old instanceof Element && fresh instanceof Element) {
    if (old.matches(".file, .file-input")) return;
    morphAttributes(old, fresh);
    if (!old.matches("textarea")) morphChildren(old, fresh);
  }
}

/**
 * Keeps each log at its end, unless the user has scrolled up.
 * @param {() => void} change
 */
function followingLogs(change) {
  const logs = () => [...document.querySelectorAll(".log")];
  const read = logs().filter((it) => it.scrollHeight - it.scrollTop - it.clientHeight > 8);
  change();
  for (const log of logs()) {
    if (!read.includes(log)) log.scrollTop = log.scrollHeight;
  }
}

/**
 * The status is 0 if there was no answer.
 * @param {string} url
 * @param {RequestInit} [options]
 */
async function request(url, options) {
  try {
    const signal = AbortSignal.timeout(REQUEST_MS_MAX);
    const response = await fetch(url, { headers: { "nube-refresh": "1" }, signal, ...options });
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    localizeTimes(page);
    return { status: response.status, page };
  } catch {
    return { status: 0, page: null };
  }
}

/**
 * Returns whether the page had content.
 * @param {Document | null} page
 */
function show(page) {
  const fresh = page?.getElementById("content");
  if (!page || !fresh || !content) return false;
  followingLogs(() => morph(content, fresh));
  document.title = page.title;
  return true;
}

// The event stream

const stream = {
  /** @type {EventSource | null} */
  source: null,
  /** Whether `source` has sent `live`. */
  isUp: false,
  /** Since the stream last worked for a while. */
  failures: 0,
  openedAt: 0,
  heardAt: 0,
  retryAt: 0,
  isExpired: false,
};

const data = {
  /** The last time at which the page was known to be current. */
  currentAt: Date.now(),
  fetchedAt: Date.now(),
  /** Since when a change waits for a refresh; 0 if none does. */
  changedAt: 0,
  /** After an interruption or a failed refresh, only a refresh proves the page current. */
  isDoubtful: false,
  isFetching: false,
};

const isFixed = () => !content || content.hasAttribute("data-fixed");
const everyMs = () => Number(content?.dataset.every) * 1000;
const eventsUrl = () => new URL(content?.dataset.events ?? "", location.href);

function connect() {
  const url = eventsUrl();
  if (!isFixed()) url.searchParams.set("after", content?.dataset.revision ?? "");
  const source = new EventSource(url);
  stream.source = source;
  stream.openedAt = stream.heardAt = Date.now();
  /** @type {Record<string, () => void>} */
  const handlers = {
    live() {
      stream.isUp = true;
      stream.heardAt = Date.now();
      if (stream.isExpired) setExpired(false);
      if (content?.hasAttribute("data-outdated")) preview();
      if (!data.changedAt && !data.isDoubtful && !data.isFetching) data.currentAt = Date.now();
    },
    change() {
      data.changedAt ||= Date.now();
    },
    stale: fail,
    compacted: fail,
    expired: () => setExpired(true),
    async error() {
      // An EventSource does not tell with which status it was refused.
      const wasRefused = source.readyState === EventSource.CLOSED;
      fail();
      if (wasRefused && (await request(url.href, { method: "HEAD" })).status === 401) {
        setExpired(true);
      }
    },
  };
  for (const [name, handle] of Object.entries(handlers)) {
    source.addEventListener(name, () => {
      handle();
      tick();
    });
  }
}

function disconnect() {
  stream.source?.close();
  stream.source = null;
  stream.isUp = false;
}

function fail() {
  if (stream.heardAt - stream.openedAt > SILENCE_MS_MAX) stream.failures = 0;
  const pauseMs = Math.min(250 * 2 ** stream.failures++, RETRY_MS_MAX);
  stream.retryAt = Date.now() + pauseMs * (0.5 + Math.random() / 2);
  data.isDoubtful = true;
  disconnect();
}

/** @param {boolean} isExpired */
function setExpired(isExpired) {
  stream.isExpired = isExpired;
  byId("expired")?.toggleAttribute("hidden", !isExpired);
  if (!isExpired) return;
  disconnect();
  // Only a return to this tab tries again, because another tab may have logged in.
  stream.retryAt = Number.POSITIVE_INFINITY;
  // Rotating the login's own key ends the login, on the page with the new key.
  if (form || location.pathname.endsWith("/rotate")) return;
  document.dispatchEvent(new Event("nube-expired"));
  const heading = document.createElement("h1");
  heading.textContent = document.title = "Logged out";
  const terminal = byId("terminal-frame");
  content?.replaceChildren(heading, ...(terminal ? [terminal] : []));
  byId("notice")?.remove();
}

/**
 * Whether the page is of another login, or replaces an error with something set up on load.
 * @param {Document} page
 */
function needsReload(page) {
  /** @param {Document} it */
  const token = (it) => it.querySelector("header [name=_token]")?.getAttribute("value");
  return page.querySelector("#form, #terminal") || token(page) !== token(document);
}

async function refresh() {
  const [startedAt, events] = [Date.now(), eventsUrl().href];
  Object.assign(data, { isFetching: true, changedAt: 0, fetchedAt: startedAt });
  const { status, page } = await request(location.href);
  // "Not found" and "Not permitted" are the truth about the page. Other errors may pass.
  const isAnswer = [200, 403, 404].includes(status) && page?.getElementById("content");
  if (status === 401 || stream.isExpired) {
    setExpired(true);
  } else if (page && isAnswer) {
    if (needsReload(page)) return location.reload();
    show(page);
    Object.assign(data, { isDoubtful: false, currentAt: startedAt });
    if (events !== eventsUrl().href) disconnect();
  } else {
    data.isDoubtful = true;
  }
  // A slow server gets a pause as long as its answer took.
  Object.assign(data, { isFetching: false, fetchedAt: 2 * Date.now() - startedAt });
  tick();
}

function isRefreshDue() {
  if (isFixed() || data.isFetching || stream.isExpired) return false;
  const waitedMs = Date.now() - data.fetchedAt;
  if (data.isDoubtful) return waitedMs >= (stream.isUp ? REFRESH_GAP_MS : RETRY_MS_MAX);
  if (!data.changedAt) return everyMs() > 0 && waitedMs >= everyMs();
  return waitedMs >= REFRESH_GAP_MS && Date.now() - data.changedAt >= DEBOUNCE_MS;
}

/** @returns {[state: string, label: string, age?: string]} */
function liveness() {
  if (stream.isExpired) return ["logged-out", "Logged out"];
  const isSlow = data.isFetching && Date.now() - data.fetchedAt > SILENCE_MS_MAX / 2;
  const isBehind = !isFixed() && (data.isDoubtful || isSlow);
  const follows = !isFixed() && (everyMs() > 0 || eventsUrl().searchParams.has("kind"));
  if (stream.isUp && !isBehind) return ["live", follows ? "Live" : "Connected"];
  if (!document.hidden && !isBehind && !stream.failures) return ["connecting", "Connecting"];
  const seconds = Math.max(0, Math.round((Date.now() - data.currentAt) / 1000));
  const age = seconds < 120 ? `${seconds} s` : `${Math.round(seconds / 60)} min`;
  const detail = isFixed() ? "" : ` · ${age} old`;
  return document.hidden ? ["paused", "Paused", detail] : ["reconnecting", "Reconnecting", detail];
}

/** Decides by the wall clock, which also advances while the computer sleeps. */
function tick() {
  const live = byId("live");
  if (!live) return;
  if (stream.source && Date.now() - stream.heardAt > SILENCE_MS_MAX) fail();
  if (!document.hidden) {
    if (!stream.source && Date.now() >= stream.retryAt) connect();
    if (isRefreshDue()) refresh();
  }
  const [state, ...texts] = liveness();
  if (live.dataset.state !== state) live.dataset.state = state;
  for (const [index, span] of [...live.children].entries()) {
    const text = texts[index] ?? "";
    if (span.textContent !== text) span.textContent = text;
  }
}

/** A browser has six connections to a host, so a hidden tab gives up its stream. */
function resume() {
  if (document.hidden || !stream.isUp) {
    disconnect();
    data.isDoubtful = true;
  }
  if (form || !stream.isExpired) stream.retryAt = 0;
  tick();
}

// Forms

let edits = 0;
let previewTimer = 0;
let isPreviewing = false;
const isSubmitting = () => Boolean(document.querySelector("button[aria-busy]"));

async function preview() {
  if (!form || isPreviewing || isSubmitting()) return;
  const body = new URLSearchParams({ _preview: "1" });
  for (const [name, value] of new FormData(form)) body.append(name, String(value));
  const asked = edits;
  isPreviewing = true;
  const { status, page } = await request(form.getAttribute("action") ?? "", {
    method: "POST",
    body,
  });
  isPreviewing = false;
  if (status === 401) setExpired(true);
  if (asked !== edits) return preview();
  if (isSubmitting()) return;
  const isShown = status === 200 && page?.getElementById("form") && show(page);
  content?.toggleAttribute("data-outdated", !isShown);
}

function clearBusy() {
  document.querySelector("button[aria-busy]")?.removeAttribute("aria-busy");
}

/**
 * Sends a form's file, with its fields in the query. Only XMLHttpRequest reports the progress.
 * @param {HTMLFormElement} from
 * @param {File} file
 */
function upload(from, file) {
  const query = new URLSearchParams({
    source: file.name,
    size: String(file.size),
    modified: String(file.lastModified),
  });
  for (const [name, value] of new FormData(from)) query.append(name, String(value));
  const status = from.querySelector(".file-input [role=status]");
  const sending = new XMLHttpRequest();
  sending.open("PUT", `${from.getAttribute("action")}/file?${query}`);
  sending.upload.onprogress = ({ loaded }) => {
    status?.replaceChildren(`${Math.floor((loaded * 100) / file.size)}% sent`);
  };
  sending.onloadend = () => {
    if (sending.status === 200) return location.assign(sending.responseText);
    const page = new DOMParser().parseFromString(sending.responseText, "text/html");
    const problem = page.getElementById("problem")?.textContent;
    status?.replaceChildren(problem ?? "The upload was interrupted. Reload this page.");
    clearBusy();
  };
  sending.send(file);
}

/** @param {HTMLInputElement} input */
async function attach(input) {
  const file = input.files?.[0] ?? new Blob();
  const kibMax = input.matches("[data-picture]") ? FILE_KIB_MAX : ATTACHMENT_KIB_MAX;
  input.setCustomValidity(file.size > kibMax * 1024 ? "This file is too large." : "");
  const bytes = input.reportValidity() ? [...new Uint8Array(await file.arrayBuffer())] : [];
  const digits = bytes.map((byte) => byte.toString(16).padStart(2, "0"));
  input.nextElementSibling?.setAttribute("value", digits.join(""));
  form?.dispatchEvent(new Event("input"));
}

/** @param {SubmitEvent} event */
function onSubmit(event) {
  // The answer to a second submission would lack a secret that is shown only once.
  if (event.submitter?.hasAttribute("aria-busy")) return event.preventDefault();
  event.submitter?.setAttribute("aria-busy", "true");
  const chosen = form?.querySelector("[data-upload]");
  if (form && event.target === form && chosen instanceof HTMLInputElement && chosen.files?.[0]) {
    event.preventDefault();
    return upload(form, chosen.files[0]);
  }
  // No event tells that the user has stopped the navigation.
  setTimeout(clearBusy, REQUEST_MS_MAX);
}

/**
 * @param {EventTarget | null} target
 * @returns {HTMLInputElement | HTMLTextAreaElement | null | undefined}
 */
function fileFieldAt(target) {
  if (!(target instanceof Element)) return null;
  return target.closest(".field, .alone")?.querySelector("[data-file]");
}

/**
 * @param {HTMLInputElement | HTMLTextAreaElement} field
 * @param {File} file
 */
async function load(field, file) {
  let said = `${file.name} is larger than ${FILE_KIB_MAX} KiB.`;
  if (file.size <= FILE_KIB_MAX * 1024) {
    try {
      const text = new TextDecoder("utf-8", { fatal: true }).decode(await file.arrayBuffer());
      // An input drops line breaks, which would join the key to the next line.
      field.value = field.matches("input") ? text.replace(/\s+/g, " ") : text;
      field.dispatchEvent(new Event("input", { bubbles: true }));
      said = `Read ${file.name}.`;
    } catch {
      said = `${file.name} cannot be read as text.`;
    }
  }
  field.closest(".field")?.querySelector(".file [role=status]")?.replaceChildren(said);
}

/** @param {boolean} isSelected */
function selectAll(isSelected) {
  for (const box of document.querySelectorAll("[form=selection]")) {
    if (box instanceof HTMLInputElement) box.checked = isSelected;
  }
}

/** @param {Element} button */
async function copy(button) {
  const source = button.parentElement?.querySelector("[data-copy]");
  if (!source) return;
  try {
    await navigator.clipboard.writeText(source.textContent ?? "");
    button.textContent = "Copied";
  } catch {
    getSelection()?.selectAllChildren(source);
    button.textContent = "Selected";
  }
  setTimeout(() => button.replaceChildren("Copy"), 2_000);
}

form?.addEventListener("input", () => {
  edits += 1;
  clearTimeout(previewTimer);
  previewTimer = setTimeout(preview, DEBOUNCE_MS);
});
document.addEventListener("submit", onSubmit);
document.addEventListener("click", ({ target }) => {
  if (target instanceof Element && target.matches(".copy")) copy(target);
});
document.addEventListener("change", ({ target }) => {
  if (!(target instanceof HTMLInputElement)) return;
  if (target.matches("[data-picture], [data-attachment]")) attach(target);
  if (target.id === "select-all") selectAll(target.checked);
  const field = fileFieldAt(target);
  if (!field || !target.files?.[0]) return;
  load(field, target.files[0]);
  target.value = "";
});
document.addEventListener("dragover", (event) => {
  const hasFile = event.dataTransfer?.types.includes("Files");
  if (hasFile && fileFieldAt(event.target)) event.preventDefault();
});
document.addEventListener("drop", (event) => {
  const [field, file] = [fileFieldAt(event.target), event.dataTransfer?.files[0]];
  if (!field || !file) return;
  event.preventDefault();
  load(field, file);
});

document.addEventListener("visibilitychange", resume);
addEventListener("online", resume);
addEventListener("offline", () => stream.source && fail());
addEventListener("pageshow", clearBusy);
localizeTimes(document);
// The server reads the times that are typed into forms in this zone.
// biome-ignore lint/suspicious/noDocumentCookie: the Cookie Store API needs HTTPS, which `cloudctl web` lacks.
document.cookie = `nube-zone=${LOCAL_TIME.resolvedOptions().timeZone}; path=/; samesite=lax`;
for (const log of document.querySelectorAll(".log")) log.scrollTop = log.scrollHeight;
if (form?.contains(byId("problem"))) byId("problem")?.focus();
// Going back to a rejected form then loads the form, instead of asking to send it again.
if (byId("problem")?.closest("main")?.querySelector("form")) history.replaceState(null, "");
if (content) setInterval(tick, 250);
tick();
