// Adds live updates, copy buttons, search as you type and the theme switch. Pages work without this script.
"use strict";

/** The node sends a heartbeat every 400 ms. After this much silence, the page says that it is offline. */
const SILENCE_MS = 1500;
/** After this much silence, the connection is replaced. */
const RECONNECT_MS = 5000;
const RETRY_MS = 500;
/** The delay before the next attempt if the node has too many live views. */
const BUSY_RETRY_MS = 5000;
const SEARCH_DELAY_MS = 250;
const THEME_KEY = "longshore-theme";
const root = document.documentElement;

/**
 * Writes only changed text, which keeps a selection and is not announced twice.
 * @param {string} id
 * @param {string} text
 */
function setText(id, text) {
  const element = document.getElementById(id);
  if (element && element.textContent !== text) element.textContent = text;
}

let toastTimer = 0;

/** @param {string} message */
function toast(message) {
  setText("toast", message);
  clearTimeout(toastTimer);
  toastTimer = window.setTimeout(() => setText("toast", ""), 4000);
}

// Theme

function loadTheme() {
  try {
    root.dataset.theme = localStorage.getItem(THEME_KEY) ?? "system";
  } catch {
    root.dataset.theme = "system";
  }
  setText("theme", `Theme: ${root.dataset.theme}`);
}

/** Starts with the opposite of the system's theme, so that the first click has a visible effect. */
function switchTheme() {
  const isDark = matchMedia("(prefers-color-scheme: dark)").matches;
  const order = isDark ? ["system", "light", "dark"] : ["system", "dark", "light"];
  const theme = order[order.indexOf(root.dataset.theme ?? "system") + 1] ?? "system";
  root.dataset.theme = theme;
  setText("theme", `Theme: ${theme}`);
  try {
    localStorage.setItem(THEME_KEY, theme);
  } catch {
    toast("The browser blocks site data, so the theme applies to this page only.");
  }
}

// Copying

/** @param {Element} source */
async function copy(source) {
  try {
    await navigator.clipboard.writeText(source.textContent ?? "");
    toast("Copied");
  } catch {
    // The Clipboard API does not exist on plain HTTP.
    getSelection()?.selectAllChildren(source);
    toast(document.execCommand("copy") ? "Copied" : "The text is selected. Press Ctrl+C or ⌘C to copy it.");
  }
}

// Updating the document in place, which keeps focus, selection, scroll positions and entered text

/** @typedef {{ createHTML(html: string): string }} HtmlPolicy */
/** @type {Window & { trustedTypes?: { createPolicy(name: string, rules: HtmlPolicy): HtmlPolicy } }} */
const browser = window;
/** The only policy that the content security policy allows. It is given nothing but the node's own markup. */
const htmlPolicy = browser.trustedTypes?.createPolicy("console", { createHTML: (html) => html });

/**
 * Siblings with the same key are paired in order.
 * @param {Node} node
 */
function keyOf(node) {
  if (!(node instanceof Element)) return node.nodeName;
  const link = node.matches("tr") ? node.querySelector("a")?.getAttribute("href") : null;
  return `${node.nodeName} ${node.getAttribute("id") ?? node.getAttribute("data-key") ?? link ?? node.classList[0]}`;
}

/**
 * @param {Node} current
 * @param {Node} next
 */
function morph(current, next) {
  if (current.isEqualNode(next)) return;
  if (!(current instanceof Element && next instanceof Element)) {
    current.nodeValue = next.nodeValue;
    return;
  }
  if (current.hasAttribute("data-client")) return;
  for (const name of new Set([...current.getAttributeNames(), ...next.getAttributeNames()])) {
    const value = next.getAttribute(name);
    if (name === "open" || value === current.getAttribute(name)) continue;
    // A field that was never edited would follow its attribute, even while it has the focus.
    if (name === "value" && current === document.activeElement) continue;
    if (value === null) current.removeAttribute(name);
    else current.setAttribute(name, value);
  }
  morphChildren(current, next);
}

/**
 * @param {Node} current
 * @param {Node} next
 */
function morphChildren(current, next) {
  /** @type {Map<string, ChildNode[]>} */
  const unpaired = new Map();
  for (const child of current.childNodes) unpaired.set(keyOf(child), [...(unpaired.get(keyOf(child)) ?? []), child]);
  const pairs = [...next.childNodes].map((wanted) => ({ wanted, existing: unpaired.get(keyOf(wanted))?.shift() }));
  for (const child of [...unpaired.values()].flat()) child.remove();
  let position = current.firstChild;
  for (const { wanted, existing } of pairs) {
    if (existing === position) position = existing.nextSibling;
    else current.insertBefore(existing ?? wanted, position);
    if (existing) morph(existing, wanted);
  }
}

// Live updates. src/live.rs describes the stream.

class LiveView {
  /** @type {AbortController | undefined} */
  connection;
  /** @type {string[]} */
  fragments = [];
  /** @type {"Connecting" | "Live" | "Paused" | "Offline" | "Waiting" | "Logged out"} */
  state = "Connecting";
  updatedAt = Date.now();
  heardAt = Date.now();
  silenceTimer = 0;
  connectTimer = 0;

  /** @param {HTMLElement} shell */
  constructor(shell) {
    this.shell = shell;
    /** The URL to follow. Forms and their results have none, and only watch the heartbeat. */
    this.page = shell.dataset.page ?? "";
  }

  /** Hidden tabs disconnect, because browsers allow only six HTTP/1.1 connections to a host. */
  restart() {
    this.disconnect();
    if (document.hidden || this.state === "Paused") return;
    this.expectHeartbeat();
    void this.connect();
  }

  disconnect() {
    this.connection?.abort();
    clearTimeout(this.silenceTimer);
    clearTimeout(this.connectTimer);
  }

  togglePause() {
    this.show(this.state === "Paused" ? "Connecting" : "Paused");
    this.restart();
  }

  expectHeartbeat() {
    clearTimeout(this.silenceTimer);
    this.silenceTimer = window.setTimeout(() => this.show("Offline"), SILENCE_MS);
  }

  /** @param {number} delay */
  connectAfter(delay) {
    clearTimeout(this.connectTimer);
    this.connectTimer = window.setTimeout(() => this.connect(), delay);
  }

  async connect() {
    this.connection?.abort();
    this.connection = new AbortController();
    const { signal } = this.connection;
    if (this.state === "Waiting") this.expectHeartbeat();
    this.connectAfter(RECONNECT_MS);
    try {
      const url = `/console/live?${new URLSearchParams({ page: this.page })}`;
      const response = await fetch(url, { signal, cache: "no-store", headers: { accept: "text/event-stream" } });
      if (response.status === 401) this.loggedOut();
      else if (response.status === 429) this.waitForCapacity();
      else if (response.ok && response.body) await this.read(response.body);
    } catch {
      // The silence timer reports the failure, unless the next attempt succeeds first.
    }
    if (!signal.aborted) this.connectAfter(RETRY_MS * (1 + Math.random()));
  }

  waitForCapacity() {
    this.disconnect();
    this.show("Waiting");
    this.connectAfter(BUSY_RETRY_MS);
  }

  /** Reloading leads to the login page. A form or a secret that is shown once stays. */
  loggedOut() {
    this.disconnect();
    this.show("Logged out");
    if (this.page) location.reload();
  }

  /** @param {ReadableStream<Uint8Array>} body */
  async read(body) {
    const reader = body.getReader();
    const decoder = new TextDecoder();
    let pending = "";
    for (let chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
      this.heardAt = Date.now();
      this.expectHeartbeat();
      this.connectAfter(RECONNECT_MS);
      const events = (pending + decoder.decode(chunk.value, { stream: true })).split("\n\n");
      pending = events.pop() ?? "";
      for (const event of events) {
        const [, name, data = ""] = /^event: (\S+)\ndata: (.*)$/s.exec(event) ?? [];
        if (name === "logged-out") return this.loggedOut();
        // After an upgrade, new markup needs the new styles.
        if (name === "version" && this.page && data !== this.shell.dataset.version) location.reload();
        if (name === "update") this.update(JSON.parse(data));
        if (name === "update" || name === "unchanged") this.updatedAt = Date.now();
      }
      this.show("Live");
    }
  }

  /** @param {(string | number)[]} parts New markup, or the position of a fragment in the previous update. */
  update(parts) {
    this.fragments = parts.map((part) => (typeof part === "string" ? part : (this.fragments[part] ?? "")));
    const html = this.fragments.join("");
    const template = document.createElement("template");
    template.innerHTML = htmlPolicy?.createHTML(html) ?? html;
    const focused = document.activeElement;
    morphChildren(this.shell, template.content);
    if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
    document.title = document.getElementById("main")?.dataset.title ?? document.title;
  }

  show(state = this.state) {
    this.state = state;
    const seconds = Math.round((Date.now() - this.updatedAt) / 1000);
    const age = seconds < 120 ? `${seconds} s ago` : `${Math.floor(seconds / 60)} min ago`;
    setText("age", `${this.page ? "updated" : "loaded"} ${seconds < 4 ? "just now" : age}`);
    setText("live", state);
    document.getElementById("live")?.setAttribute("data-state", state);
    if (state === "Offline") setText("offline-since", `${new Date(this.heardAt).toISOString().slice(11, 19)} UTC`);
    document.getElementById("offline")?.toggleAttribute("hidden", state !== "Offline");
  }

  /**
   * Shows the results of a search without loading a new document.
   * @param {HTMLFormElement} form
   */
  search(form) {
    if (!this.page || this.state === "Paused") return;
    const url = new URL(form.getAttribute("action") ?? "", location.href);
    for (const [name, value] of new FormData(form)) if (value) url.searchParams.append(name, String(value));
    this.page = url.pathname + url.search;
    history.replaceState(null, "", this.page);
    this.restart();
  }
}

// Event handlers. They listen on the document, because updates add and remove elements.

/** @param {LiveView} view */
function follow(view) {
  let searchTimer = 0;
  document.addEventListener("input", ({ target }) => {
    const form = target instanceof HTMLInputElement ? target.form : null;
    clearTimeout(searchTimer);
    if (form?.matches(".search")) searchTimer = window.setTimeout(() => view.search(form), SEARCH_DELAY_MS);
  });
  document.addEventListener("submit", ({ target }) => {
    clearTimeout(searchTimer);
    // The stream would notice the logout, and its reload would cancel the form's request.
    if (target instanceof Element && target.matches(".logout")) view.disconnect();
  });
  document.addEventListener("click", ({ target }) => {
    if (target instanceof Element && target.closest("#live")) view.togglePause();
  });
  document.addEventListener("visibilitychange", () => view.restart());
  addEventListener("pagehide", () => view.disconnect());
  addEventListener("pageshow", () => view.restart());
  setInterval(() => view.show(), 1000);
  view.show();
}

document.addEventListener("click", ({ target }) => {
  if (!(target instanceof Element)) return;
  const source = target.closest("[data-copy]")?.previousElementSibling;
  if (source) void copy(source);
  if (target.closest("[data-switch-theme]")) switchTheme();
  // This link may stay within the page, where the open menu of a phone would cover the search box.
  if (target.closest("#find")) document.getElementById("menu")?.togglePopover(false);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "k" || !(event.ctrlKey || event.metaKey)) return;
  // In a form, the shortcut would discard what was entered, and on macOS it edits text.
  if (event.target instanceof Element && event.target.closest("form")) return;
  event.preventDefault();
  document.getElementById("find")?.click();
});

// A double click must not send a change twice: the second answer would replace a secret that is shown once.
document.addEventListener("submit", (event) => {
  const form = event.target;
  if (!(form instanceof HTMLFormElement && form.matches(".action"))) return;
  if (form.ariaBusy) event.preventDefault();
  form.ariaBusy = "true";
  setTimeout(() => form.removeAttribute("aria-busy"), RECONNECT_MS);
});

document.addEventListener("DOMContentLoaded", () => {
  loadTheme();
  // Reloading the result of a change must not repeat the change.
  const next = document.querySelector("[data-after-change]")?.getAttribute("href");
  if (next) history.replaceState(null, "", next);
  const shell = document.getElementById("shell");
  if (shell) follow(new LiveView(shell));
});

// This runs before the first paint, so that the wrong theme never flashes.
root.classList.add("has-script");
loadTheme();
addEventListener("storage", loadTheme);
