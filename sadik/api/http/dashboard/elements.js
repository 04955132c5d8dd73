// A small virtual DOM: `h` describes elements, and `render` updates the document to match.
//
// Elements that still fit are kept, so focus, selection, scrolling and typed text survive a refresh.
// Text goes only into text nodes and attributes, so users' data can never become markup.

const SVG = "http://www.w3.org/2000/svg";

/**
 * Describe an element. Functions among the attributes are listeners (`onclick`); null and false leave an
 * attribute out. An element with another `key` than the one in its place is recreated.
 */
export function h(tag, attributes, ...children) {
  return { tag, attributes: attributes ?? {}, children };
}

/** Update the children of `parent` to match the descriptions, and remove all others. */
export function render(parent, ...descriptions) {
  let next = parent.firstChild;
  for (const child of descriptions.flat(Infinity)) {
    if (child === null || child === undefined || child === false) continue;
    next = typeof child === "object" ? element(parent, next, child) : text(parent, next, String(child));
  }
  while (next) {
    const unwanted = next;
    next = next.nextSibling;
    unwanted.remove();
  }
}

function text(parent, existing, content) {
  if (existing?.nodeType !== Node.TEXT_NODE) {
    parent.insertBefore(document.createTextNode(content), existing);
    return existing;
  }
  if (existing.data !== content) existing.data = content;
  return existing.nextSibling;
}

function element(parent, existing, { tag, attributes, children }) {
  let domNode = existing;
  if (existing?.localName !== tag || existing.key !== attributes.key) {
    const namespace = tag === "svg" ? SVG : parent.namespaceURI;
    domNode = document.createElementNS(namespace, tag);
    domNode.key = attributes.key;
    if (existing?.nodeType === Node.ELEMENT_NODE) existing.replaceWith(domNode);
    else parent.insertBefore(domNode, existing);
  }
  const newAttributes = new Map();
  // An element that stays in its place may have been one with other listeners.
  for (const name of domNode.listeners ?? []) domNode[name] = null;
  domNode.listeners = Object.keys(attributes).filter((name) => name.startsWith("on"));
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) domNode[name] = value;
    else if (name !== "key" && value !== null && value !== undefined && value !== false) {
      newAttributes.set(name, value === true ? "" : String(value));
    }
  }
  for (const name of domNode.getAttributeNames()) if (!newAttributes.has(name)) domNode.removeAttribute(name);
  for (const [name, value] of newAttributes) {
    if (domNode.getAttribute(name) !== value) domNode.setAttribute(name, value);
  }
  render(domNode, children);
  return domNode.nextSibling;
}
