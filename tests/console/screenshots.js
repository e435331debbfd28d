// Takes the pictures in docs/images, of three real regions with example content.
import { Browser, DESKTOP, PHONE } from "./support/browser.js";
import { Cluster, eventually, ROOT } from "./support/cluster.js";
import { fill, PAGES, pushRelease, pushVulnerableImage } from "./support/demo.js";

const MEGABYTE = 1_000_000;
const cluster = await Cluster.start({ env: { LONGSHORE_READS_PULL_COUNT_INTERVAL: "1s" } });
const browser = await Browser.launch();
try {
  const [paris] = cluster.regions;
  const registry = await fill(cluster, MEGABYTE);
  const page = await browser.logIn(paris);
  const take = async (name, address, colorScheme, on = page) => {
    await on.emulateMedia({ colorScheme });
    await on.goto(paris.url + address);
    // Lets the first live updates arrive.
    await on.waitForTimeout(2500);
    await on.screenshot({ path: `${ROOT}/docs/images/${name}.png`, caret: "initial" });
  };
  await take("namespace", PAGES.activity, "light", await browser.logIn(paris, "payments-lead"));
  await take("webhooks", "/console/admin/webhook?name=chat", "light");
  await take("import", "/console/admin/import?name=old", "light");
  await cluster.cli("import", "cancel", "old");
  await cluster.cli("webhook", "remove", "chat");
  await eventually("the cluster is healthy", () => cluster.cli("status", "--check"));
  await take("repositories", PAGES.repositories, "light");
  await take("dry-run", "/console/tag/rollback?repository=payments/api&tag=latest", "light");
  await take("regions", PAGES.regions, "dark");
  await cluster.cli("policy", "set", "payments", "--durability", "local", "--yes");
  await cluster.cli("pause", "tokyo");
  await pushRelease(registry, "v2.15.0", MEGABYTE);
  await take("image", PAGES.image, "light");
  await cluster.cli("resume", "tokyo");
  const vulnerable = await pushVulnerableImage(cluster, registry, MEGABYTE);
  await page.setViewportSize({ ...DESKTOP, height: 1300 });
  await take("findings", vulnerable, "light");
  await Promise.all(cluster.regions.slice(1).map((region) => region.kill()));
  await page.goto(paris.url + PAGES.regions);
  await page.getByRole("heading", { level: 1, name: /read-only|pushes/i }).waitFor();
  await page.setViewportSize(PHONE);
  await take("outage-phone", PAGES.regions, "dark");
} finally {
  await Promise.all([cluster.stop(), browser.close()]);
}
