// Buckets, keys and values are any bytes: as text where they are text, else percent-encoded or hexadecimal.

const strict = new TextDecoder("utf-8", { fatal: true });
const SHOWN_MAX = 20_000;
const HEX_MAX = 256;

/** A name as one segment of a path. Throws `URIError` for a lone surrogate. */
export const escaped = (text) =>
  encodeURIComponent(text).replace(
    /[!'()*]/g,
    (character) => `%${character.charCodeAt(0).toString(16).toUpperCase()}`,
  );

/** The text of a percent-encoded name, or null if it is binary. */
export function decodeName(segment) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return null;
  }
}

/** A percent-encoded name for people. */
export const readable = (segment) => decodeName(segment) ?? segment;

export const fromBase64 = (base64) => Uint8Array.from(atob(base64), (character) => character.charCodeAt(0));

/** The text of a value, or null if it is binary. */
export function decodeText(bytes) {
  try {
    const text = strict.decode(bytes);
    // Control characters but tabs and line ends: a picture may be valid UTF-8 by chance.
    return /[\0-\x08\x0b\x0c\x0e-\x1f]/.test(text) ? null : text;
  } catch {
    return null;
  }
}

/** A value as it is shown: cut where it is long. */
export function preview(bytes) {
  const text = decodeText(bytes);
  if (text !== null) return text.length > SHOWN_MAX ? `${text.slice(0, SHOWN_MAX)} …` : text;
  const shown = Array.from(bytes.subarray(0, HEX_MAX), (byte) => byte.toString(16).padStart(2, "0")).join(
    " ",
  );
  return bytes.length > HEX_MAX ? `${shown} …` : shown;
}
