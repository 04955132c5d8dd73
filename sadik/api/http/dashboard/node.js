// Requests to the node that this page comes from. The log-in is asked for once, and kept for the tab.

const KEPT = "credentials";

/** An answer that is an error: its problem document, or what the browser says. */
export class Refused extends Error {
  constructor(problem) {
    super(problem.detail || problem.title);
    this.problem = problem;
  }
}

/** The message for a failed request. */
export const failure = (error) =>
  error instanceof Refused ? `${error.message}.` : `The node is not responding: ${error.message}`;

/** The dashboard of a member. */
export const pageOf = ({ http }) => `${location.protocol}//${http}/`;

/** Bytes as the characters that headers and btoa take. */
export const binary = (text) => String.fromCharCode(...new TextEncoder().encode(text));

let asking = null;

/** Ask the node; answers with an error status are returned like others. */
export async function ask(method, path, { headers = {}, body } = {}) {
  for (;;) {
    const kept = sessionStorage.getItem(KEPT);
    const authorization = kept === null ? {} : { Authorization: `Basic ${btoa(binary(kept))}` };
    // With credentials of its own the browser would ask in its own window, and keep the answer.
    const response = await fetch(path, {
      method,
      body,
      headers: { ...headers, ...authorization },
      credentials: "omit",
      cache: "no-store",
    });
    if (response.status !== 401) return response;
    if (kept === sessionStorage.getItem(KEPT)) {
      asking ??= askPerson(kept !== null).finally(() => (asking = null));
      await asking;
    }
  }
}

/** The document that a route answers. Throws `Refused`. */
export async function read(path) {
  return documentOf(await ask("GET", path, { headers: { Accept: "application/json" } }));
}

/** Send JSON to a route. Throws `Refused`. */
export async function order(method, path, document) {
  const body = document === undefined ? undefined : JSON.stringify(document);
  return documentOf(await ask(method, path, { headers: { "Content-Type": "application/json" }, body }));
}

export async function documentOf(response) {
  const document = response.status === 204 ? null : await response.json();
  if (response.status >= 400) throw new Refused(document);
  return document;
}

export const isLoggedIn = () => sessionStorage.getItem(KEPT) !== null;

export function logOut() {
  sessionStorage.removeItem(KEPT);
  location.reload();
}

function askPerson(wasWrong) {
  const dialog = document.getElementById("secret");
  const { user, secret: field } = dialog.querySelector("form").elements;
  document.getElementById("secret-refused").hidden = !wasWrong;
  field.value = "";
  return new Promise((resolve) => {
    dialog.onclose = () => {
      if (field.value) {
        sessionStorage.setItem(KEPT, `${user.value}:${field.value}`);
        resolve();
      } else dialog.showModal();
    };
    dialog.showModal();
  });
}
