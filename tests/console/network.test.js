// The console shows DNS rotation, the speed of links, and a link that is broken. The tests share one cluster, and run in order.
import assert from "node:assert/strict";
import { once } from "node:events";
import net from "node:net";
import { after, before, test } from "node:test";
import { accessibilityViolations, Browser } from "./support/browser.js";
import { Cluster, eventually } from "./support/cluster.js";
import { Registry } from "./support/registry.js";

let cluster, browser, page, paris, proxies;

/** Forwards one port to another. Once `isCut` is set, it drops all bytes. */
async function startProxy(port, target) {
  const proxy = { isCut: false };
  const forward = (from, to) => {
    from.on("data", (data) => proxy.isCut || to.write(data));
    from.on("error", () => {}).on("close", () => to.destroy());
  };
  const listener = net.createServer({ noDelay: true }, (client) => {
    const server = net.connect({ port: target, host: "127.0.0.1", noDelay: true });
    forward(client, server);
    forward(server, client);
  });
  await once(listener.listen(port, "127.0.0.1").unref(), "listening");
  return proxy;
}

before(async () => {
  proxies = await Promise.all([startProxy(7101, 7001), startProxy(7103, 7003)]);
  const dns = (number) => ({ LONGSHORE_DNS_LISTEN: `127.0.0.1:${5300 + number}`, LONGSHORE_DNS_ADDRESSES: "127.0.0.1" });
  const regionEnv = {
    paris: { ...dns(1), LONGSHORE_PEER_VIA: "3=127.0.0.1:7103" },
    virginia: dns(2),
    tokyo: { ...dns(3), LONGSHORE_PEER_VIA: "1=127.0.0.1:7101" },
  };
  [cluster, browser] = await Promise.all([Cluster.start({ regionEnv }), Browser.launch()]);
  [paris] = cluster.regions;
  await cluster.cli("dns", "set", "registry.longshore.test");
  page = await browser.logIn(paris);
});

after(async () => {
  await cluster.stop();
  await browser.close();
});

test("a cordoned region is shown as out of rotation", async () => {
  await page.getByText("In rotation", { exact: true }).nth(2).waitFor();
  await cluster.cli("cordon", "tokyo");
  await page.getByText("Out of rotation", { exact: true }).waitFor();
  await cluster.cli("uncordon", "tokyo");
  await page.getByText("In rotation", { exact: true }).nth(2).waitFor();
});

test("one page shows the checks of the registry's name", async () => {
  await page.getByRole("link", { name: "DNS name" }).click();
  await page.getByRole("row", { name: /^Registry port tokyo Passed/ }).waitFor();
  await page.getByRole("row", { name: /^Delegation.*Skipped/ }).waitFor();
  assert.deepEqual(await accessibilityViolations(page), []);
});

test("a region's page shows the congestion control and retransmissions of its links", async () => {
  // The figure covers open connections only. A busy machine can make a link look distant for a moment, and the extra
  // connections of such a link close after the transfer. So each attempt pushes a new layer.
  let pushes = 0;
  await eventually("the page shows retransmissions", async () => {
    await new Registry(paris).image("payments/api", "latest", { layers: { [++pushes]: 12_000_000 } });
    await page.goto(`${paris.url}/console/region?name=paris`);
    await page.getByRole("table", { name: "Links" }).getByText("% retransmitted").first().waitFor({ timeout: 3000 });
  });
});

test("the map names a broken link, and the region between its ends leads", async () => {
  await page.goto(`${paris.url}/console`);
  for (const proxy of proxies) proxy.isCut = true;
  await page.getByText(/Broken: (paris ↔ tokyo|tokyo ↔ paris)/).waitFor({ timeout: 60_000 });
  await page.getByRole("row", { name: /^virginia.*Leader/ }).waitFor({ timeout: 60_000 });
  assert.equal(await page.locator(".map-link.cut:visible").count(), 1);
  assert.deepEqual(await accessibilityViolations(page), []);
});
