// The tabs of the sections that have several pages.

import { href } from "./address.js";
import { choices } from "./widgets.js";

const tabs = (label, pages) => (current) =>
  choices(
    "tabs",
    label,
    Object.entries(pages).map(([page, text]) => [text, href(page), page === current]),
  );

export const workTabs = tabs("Pages about work", { work: "Items", failures: "Failures", campaigns: "Campaigns" });
export const clusterTabs = tabs("Pages about the cluster", { cluster: "Voters and events", files: "Files" });
