// Escapes for characters that would be invisible, or would change the direction of a text.
// In keys and values, each byte that is not UTF-8 is a lone surrogate, U+DC80 to U+DCFF.

const RAW = /([\udc80-\udcff])/u; // with the flag u, half of a pair does not match
const HIDDEN = /([\p{C}\p{Zl}\p{Zp}]+)/u;
const HIDDEN_IN_BLOCK = /((?:(?![\n\t])[\p{C}\p{Zl}\p{Zp}])+)/u;
const NAMED = {"\n": "\\n", "\t": "\\t", "\r": "\\r"};
const encoder = new TextEncoder();

export function bytesOf(text) {
  return text.split(RAW).flatMap((part, i) => (i % 2 ? part.charCodeAt(0) & 0xff : [...encoder.encode(part)]));
}

export const hexByte = (byte) => byte.toString(16).padStart(2, "0");

function escaped(text) {
  return [...text].map((c) => NAMED[c] ?? bytesOf(c).map((byte) => `\\x${hexByte(byte)}`).join("")).join("");
}

// Split a text, so that every second part is a run of escapes. A block keeps its lines and tabs.
export function escapedParts(text, {block = false} = {}) {
  return text.split(block ? HIDDEN_IN_BLOCK : HIDDEN).map((part, i) => (i % 2 ? escaped(part) : part));
}

export const printable = (text, options) => escapedParts(text, options).join("");
