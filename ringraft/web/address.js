// Addresses of pages. The page and all its filters are in the URL's fragment: #/work?state=FAILED

import { queryString } from "./api.js";

/** { path: ["work"], params: { state: "FAILED" } } */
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

/** The current address with some parameters changed. It starts at the first page unless `changes` names one. */
export function hrefWith(changes) {
  const { path, params } = currentAddress();
  return href(path, { ...params, page: null, ...changes });
}

/** Changes parameters. `replace` adds no entry to the browser's history, which suits typing. */
export function setParams(changes, { replace = false } = {}) {
  if (replace) location.replace(hrefWith(changes));
  else location.assign(hrefWith(changes));
}

export const pageNumber = (params) => (/^[1-9]\d{0,6}$/.test(params.page) ? Number(params.page) : 1);
