// Escapes for characters that would be invisible, or would change the direction of a text.
// In keys and values, each byte that is not UTF-8 is a lone surrogate, U+DC80 to U+DCFF.

const RAW = /([\udc80-\udcff])/u; // with the flag u, half of a pair does not match
const HIDDEN = /([\p{C}\p{Zl}\p{Zp}]+)/u;
const HIDDEN_IN_BLOCK = /((?:(?![\n\t])[\p{C}\p{Zl}\p{Zp}])+)/u;
const EMOJI = /(\p{RGI_Emoji})/v;
const JOINS_EMOJI = /[\u200d\u{e007f}]/u; // hidden characters, except within an emoji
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
  const parts = [""];
  for (const [i, piece] of (JOINS_EMOJI.test(text) ? text.split(EMOJI) : [text]).entries()) {
    const [first, ...rest] = i % 2 ? [piece] : piece.split(block ? HIDDEN_IN_BLOCK : HIDDEN);
    parts[parts.length - 1] += first;
    for (const part of rest) parts.push(parts.length % 2 ? escaped(part) : part);
  }
  return parts;
}

export const printable = (text, options) => escapedParts(text, options).join("");
