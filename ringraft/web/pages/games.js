// @ts-check
// Games: the viewer for one file, such as an item's artifact.

import { loadViewerFile, viewerCard } from "../viewer.js";
import { heading, itemLink } from "../widgets.js";

/** @typedef {{ path: string[], params: Record<string, string> }} Address */

export const title = () => "Games";

/** @param {Address} address */
export const load = ({ path: [, sha256] }) => loadViewerFile(sha256);

/**
 * @param {import("../viewer.js").ViewerFile} file
 * @param {Address} address
 */
export function view(file, { params }) {
  return [heading(params.item ? ["Games of ", itemLink(params.item)] : "Games"), viewerCard(file, params)];
}
