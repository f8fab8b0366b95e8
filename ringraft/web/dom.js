// Describes elements with h(), and updates the document to match with render().
// Strings always become text nodes. Nothing parses HTML, and the content security policy would refuse it.

const PROPERTIES = new Set(["checked", "indeterminate", "spec", "value"]);
/** For each element: its children by key, and the props that it was last given. */
const rendered = new WeakMap();

/** h("a.button", { href }, "Open"). Props are optional. Children may be arrays; null and false are left out. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const props = children[0]?.constructor === Object ? { ...children.shift() } : {};
  props.class = [...classes, props.class].filter(Boolean).join(" ") || null;
  return new Description(tag, props, children);
}

class Description {
  constructor(tag, props, children) {
    Object.assign(this, { tag, props, children });
  }
}

/** Elements that stay are updated in place, so focus, scroll position and selected text survive a refresh. */
export function render(parent, ...children) {
  if (!rendered.has(parent)) {
    parent.replaceChildren();
    rendered.set(parent, { nodes: new Map(), props: {} });
  }
  const state = rendered.get(parent);
  const wanted = new Map();
  // Keys often come from users' names, so siblings may share one.
  for (const [key, child] of withKeys(children, "")) wanted.set(wanted.has(key) ? `${key}#${wanted.size}` : key, child);
  for (const [key, node] of state.nodes) {
    if (wanted.has(key)) continue;
    node.remove();
    state.nodes.delete(key);
  }
  let next = parent.firstChild;
  for (const [key, child] of wanted) {
    if (!state.nodes.has(key)) state.nodes.set(key, create(child));
    const node = state.nodes.get(key);
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
    update(node, child);
  }
}

function* withKeys(children, path) {
  for (const [index, child] of children.entries()) {
    if (Array.isArray(child)) yield* withKeys(child, `${path}${index}.`);
    else if (child instanceof Description) yield [`${path}${child.tag}:${child.props.key ?? index}`, child];
    else if (child !== null && child !== undefined && child !== false) yield [`${path}${index}`, String(child)];
  }
}

function create(child) {
  if (typeof child === "string") return document.createTextNode(child);
  const element = document.createElement(child.tag);
  rendered.set(element, { nodes: new Map(), props: {} });
  return element;
}

function update(node, child) {
  if (typeof child === "string") {
    if (node.data !== child) node.data = child;
    return;
  }
  // Custom elements draw their own content. A select needs its options before its value.
  if (!child.tag.includes("-")) render(node, ...child.children);
  const state = rendered.get(node);
  for (const name of Object.keys({ ...state.props, ...child.props })) {
    if (PROPERTIES.has(name) || child.props[name] !== state.props[name]) setProp(node, name, child.props[name]);
  }
  state.props = child.props;
}

function setProp(node, name, value) {
  const isTyping = name === "value" && node.tagName === "INPUT" && node === document.activeElement;
  if (name === "key" || isTyping) return;
  if (name === "style") Object.assign(node.style, value);
  else if (name.startsWith("on") || PROPERTIES.has(name)) node[name] = value;
  else if (value === null || value === undefined || value === false) node.removeAttribute(name);
  else node.setAttribute(name, value === true ? "" : value);
}
