// Requests to the node that this page comes from. The log-in is asked for once, and kept for the tab.

const CREDENTIALS_KEY = "credentials";

/** An error response, with its problem document (RFC 9457). */
export class ProblemError extends Error {
  constructor(problem) {
    super(problem.detail || problem.title);
    this.problem = problem;
  }
}

/** The message for a failed request. */
export const failureMessage = (error) =>
  error instanceof ProblemError ? `${error.message}.` : `The node is not responding: ${error.message}`;

/** The dashboard of a member. */
export const dashboardUrl = ({ http }) => `${location.protocol}//${http}/`;

/** Encode text as UTF-8 with one character per byte, as headers and btoa require. */
export const binaryString = (text) => String.fromCharCode(...new TextEncoder().encode(text));

let pendingLogin = null;

/** Send a request, and prompt for a log-in after a 401. Other error responses are returned. */
export async function request(method, path, { headers = {}, body } = {}) {
  for (;;) {
    const credentials = sessionStorage.getItem(CREDENTIALS_KEY);
    const authorization =
      credentials === null ? {} : { Authorization: `Basic ${btoa(binaryString(credentials))}` };
    // Without `credentials: "omit"` the browser would show its own log-in dialog, and cache the password.
    const response = await fetch(path, {
      method,
      body,
      headers: { ...headers, ...authorization },
      credentials: "omit",
      cache: "no-store",
    });
    if (response.status !== 401) return response;
    if (credentials === sessionStorage.getItem(CREDENTIALS_KEY)) {
      pendingLogin ??= promptLogin(credentials !== null).finally(() => (pendingLogin = null));
      await pendingLogin;
    }
  }
}

/** GET a JSON document. Throws `ProblemError`. */
export async function getJson(path) {
  return documentOf(await request("GET", path, { headers: { Accept: "application/json" } }));
}

/** Send JSON to a route. Throws `ProblemError`. */
export async function sendJson(method, path, document) {
  const body = document === undefined ? undefined : JSON.stringify(document);
  return documentOf(await request(method, path, { headers: { "Content-Type": "application/json" }, body }));
}

export async function documentOf(response) {
  const document = response.status === 204 ? null : await response.json();
  if (response.status >= 400) throw new ProblemError(document);
  return document;
}

export const isLoggedIn = () => sessionStorage.getItem(CREDENTIALS_KEY) !== null;

export function logOut() {
  sessionStorage.removeItem(CREDENTIALS_KEY);
  location.reload();
}

function promptLogin(wasWrong) {
  const dialog = document.getElementById("secret");
  const { user, secret: field } = dialog.querySelector("form").elements;
  document.getElementById("secret-refused").hidden = !wasWrong;
  field.value = "";
  return new Promise((resolve) => {
    dialog.onclose = () => {
      if (field.value) {
        sessionStorage.setItem(CREDENTIALS_KEY, `${user.value}:${field.value}`);
        resolve();
      } else dialog.showModal();
    };
    dialog.showModal();
  });
}
