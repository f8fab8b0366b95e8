// Routing. The address of a page, with all its filters, is the URL's fragment: #/work?state=FAILED

import { queryString } from "./api.js";

/** Parses the URL's fragment, for example into { path: ["work"], params: { state: "FAILED" } } */
export function currentAddress() {
  const [, path, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/s);
  return { path: path.split("/").filter(Boolean).map(decode), params: Object.fromEntries(new URLSearchParams(query)) };
}

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

export const href = (path, params = {}) => `#/${[path].flat().map(encodeURIComponent).join("/")}${queryString(params)}`;

/** The current address with some parameters changed. Paging restarts at 1 unless `changes` sets `page`. */
export function hrefWith(changes) {
  const { path, params } = currentAddress();
  return href(path, { ...params, page: null, ...changes });
}

/** Changes the address's parameters. `replace` adds no browser history entry, for use while the user types. */
export function setParams(changes, { replace = false } = {}) {
  if (replace) location.replace(hrefWith(changes));
  else location.assign(hrefWith(changes));
}

export const pageNumber = (params) => (/^[1-9]\d{0,6}$/.test(params.page) ? Number(params.page) : 1);
