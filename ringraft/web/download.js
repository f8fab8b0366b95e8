// Downloads of stored files. A plain link cannot send the token, so the page fetches the file and then saves it.

import { toast } from "./actions.js";
import { request } from "./api.js";
import { h } from "./dom.js";
import { bytes } from "./format.js";

const PROGRESS_MS = 250;
/** The browser needs the object URL until it has copied the file. */
const KEEP_URL_MS = 60_000;

export function saveBlob(blob, name) {
  const link = Object.assign(document.createElement("a"), { href: URL.createObjectURL(blob), download: name });
  link.click();
  setTimeout(() => URL.revokeObjectURL(link.href), KEEP_URL_MS);
}

async function download(sha256, name) {
  toast(`Downloading ${name}…`);
  try {
    const response = await request(`data/file/${encodeURIComponent(sha256)}?anywhere=1`);
    const size = Number(response.headers.get("Content-Length"));
    let received = 0;
    let shownMs = Date.now();
    const progress = new TransformStream({
      transform(chunk, controller) {
        received += chunk.length;
        controller.enqueue(chunk);
        if (Date.now() - shownMs < PROGRESS_MS) return;
        shownMs = Date.now();
        toast(`Downloading ${name}: ${bytes(received)} of ${bytes(size)}`);
      },
    });
    const headers = { "Content-Type": "application/octet-stream" };
    saveBlob(await new Response(response.body.pipeThrough(progress), { headers }).blob(), name);
    toast(`Downloaded ${name} (${bytes(received)}).`);
  } catch (error) {
    toast(`${name} was not downloaded: ${error.message}. Try "ringraft data get ${sha256}".`, { isError: true });
  }
}

export function downloadButton(sha256, name, text = "Download") {
  const fileName = name.split("/").at(-1);
  return h("button", { "aria-label": `${text} ${name}`, onclick: () => download(sha256, fileName) }, text);
}
