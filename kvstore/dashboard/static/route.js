// The page and its parameters are in the address, as #/keys?key=…, with any bytes percent-encoded.

import {bytesOf} from "./escapes.js";
import {textOf} from "./text.js";

function encode(text) {
  const plain = (byte) => /[\w./~-]/.test(String.fromCharCode(byte));
  return bytesOf(text).map((b) => (plain(b) ? String.fromCharCode(b) : `%${b.toString(16).padStart(2, "0")}`)).join("");
}

function decode(text) {
  return textOf(text.split(/%([0-9a-f]{2})/i).flatMap((part, i) => (i % 2 ? parseInt(part, 16) : bytesOf(part))));
}

export function address(page, parameters = {}) {
  const pairs = Object.entries(parameters).filter(([, value]) => value);
  const query = pairs.map(([name, value]) => `${name}=${encode(String(value))}`).join("&");
  return `#/${page}${query && "?"}${query}`;
}

export function current() {
  const [, page, query] = location.hash.match(/^#?\/?([^?]*)\??(.*)$/);
  const pairs = [...query.matchAll(/(\w+)=([^&]*)/g)].map(([, name, value]) => [name, decode(value)]);
  return {page, parameters: Object.fromEntries(pairs)};
}
