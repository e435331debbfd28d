// Drives Chromium, and collects what no page may do: script errors, policy violations and requests to other hosts.
import assert from "node:assert/strict";
import fs from "node:fs";
import { chromium } from "playwright-core";
import { PASSWORD, WAIT_TIMEOUT_MS } from "./cluster.js";

const AXE = fs.readFileSync(new URL(import.meta.resolve("axe-core/axe.min.js")), "utf8");
export const DESKTOP = { width: 1360, height: 900 };
export const PHONE = { width: 375, height: 740 };

export class Browser {
  problems = [];

  static async launch() {
    const browser = new Browser();
    browser.chromium = await chromium.launch({ executablePath: process.env.LONGSHORE_TEST_CHROMIUM ?? "/usr/bin/chromium-headless-shell" });
    return browser;
  }

  /** A page without cookies. */
  async newPage(options = {}) {
    const context = await this.chromium.newContext({ viewport: DESKTOP, reducedMotion: "reduce", ...options });
    const page = await context.newPage();
    const isConsole = () => page.url().includes("/console");
    const report = (problem) => isConsole() && this.problems.push(`${page.url()}: ${problem}`);
    page.setDefaultTimeout(WAIT_TIMEOUT_MS);
    page.on("pageerror", report);
    page.on("dialog", (dialog) => {
      report(`dialog: ${dialog.message()}`);
      return dialog.dismiss();
    });
    // Chromium logs policy violations as errors. Error statuses and stopped nodes are expected.
    page.on("console", (message) => {
      if (message.type() === "error" && !message.text().startsWith("Failed to load resource")) report(message.text());
    });
    page.on("request", (request) => {
      const isForeign = new URL(request.url()).origin !== new URL(page.url()).origin;
      if (isForeign && !request.isNavigationRequest()) report(`request to ${request.url()}`);
    });
    return page;
  }

  async logIn(region, name = "admin", options = {}) {
    const page = await this.newPage(options);
    await page.goto(`${region.url}/console/login`);
    await page.locator("input[autocomplete=username]").fill(name);
    await page.locator("input[type=password]").fill(PASSWORD);
    await page.keyboard.press("Enter");
    await page.waitForURL((url) => url.pathname !== "/console/login");
    return page;
  }

  /** Fails if any page had a problem. */
  async close() {
    await this.chromium.close();
    assert.deepEqual(this.problems, []);
  }
}

/** axe's default rules and its WCAG 2.2 rule. The themes differ only in colour, so one of them needs only those rules. */
const AXE_RULES = {
  dark: { runOnly: ["color-contrast", "link-in-text-block"] },
  light: { rules: { "target-size": { enabled: true } } },
};

export async function accessibilityViolations(page) {
  await page.evaluate(AXE);
  const found = [];
  for (const [colorScheme, rules] of Object.entries(AXE_RULES)) {
    await page.emulateMedia({ colorScheme });
    const options = { resultTypes: ["violations"], preload: false, ...rules };
    const violations = await page.evaluate(async (options) => (await window.axe.run(options)).violations, options);
    for (const { id, nodes } of violations) found.push(`${colorScheme} ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
  }
  return found;
}

/** What must hold on every page: axe finds nothing, no state is only a colour, and it fits a phone. */
export async function findProblems(page) {
  const problems = await accessibilityViolations(page);
  const isColourOnly = (badges) => badges.some((badge) => !badge.textContent.trim() || !badge.querySelector("svg"));
  if (await page.locator(".badge").evaluateAll(isColourOnly)) problems.push("a state has no word or no shape");
  await page.setViewportSize(PHONE);
  if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) problems.push("too wide for a phone");
  await page.setViewportSize(DESKTOP);
  return problems;
}
