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

/**
 * The name under which a file of a page's `files` is saved. It is the last part of its path. If another file has that
 * too, it is the whole path, and then with the start of its hash.
 */
export function savedName({ name, sha256 }, files) {
  const base = (path) => path.split("/").at(-1);
  const flat = (path) => path.replaceAll("/", "_");
  const others = files.filter((other) => other.sha256 !== sha256 && base(other.name) === base(name));
  if (others.length === 0) return base(name);
  return others.some((other) => other.name === name) ? `${sha256.slice(0, 8)}_${flat(name)}` : flat(name);
}

export function downloadButton(sha256, name, text = "Download", files = []) {
  const save = () => download(sha256, savedName({ name, sha256 }, files));
  return h("button", { "aria-label": `${text} ${name}`, onclick: save }, text);
}
