// Keys and values are strings in which each byte that is not UTF-8 is a lone surrogate, U+DC80 to
// U+DCFF. This module converts, formats and shows them.

import {h} from "./dom.js";
import {bytesOf, escapedParts, hexByte} from "./escapes.js";

export function textOf(bytes) {
  const data = Uint8Array.from(bytes);
  const decoder = new TextDecoder("utf-8", {fatal: true, ignoreBOM: true});
  let text = "";
  for (let i = 0; i < data.length; ) {
    const byte = data[i];
    const length = byte >= 0xf0 ? 4 : byte >= 0xe0 ? 3 : 2;
    let character = String.fromCharCode(byte < 0x80 ? byte : 0xdc00 + byte);
    if (byte >= 0xc2 && byte <= 0xf4 && data[i + 1] >> 6 === 2) {
      try {
        character = decoder.decode(data.subarray(i, i + length));
        i += length - 1;
      } catch {
        // The byte stays raw.
      }
    }
    text += character;
    i += 1;
  }
  return text;
}

// Return nodes that show a text, with marked escapes for what would be invisible.
export function visible(text, options) {
  return escapedParts(text, options).map((part, i) => (i % 2 ? h("span.escape", part) : part));
}

// Show a key or name with escapes. It must not change the direction of the text around it.
export const name = (text, limit = 400) => h("bdi.name", visible(text.slice(0, limit)), text.length > limit && "…");

export const isBinary = (text) => /[\0-\x08\x0e-\x1a\udc80-\udcff]/u.test(text);

export function isJson(text) {
  try {
    return /^\s*[[{]/.test(text) && Boolean(JSON.parse(text));
  } catch {
    return false;
  }
}

// Indent JSON token by token: parsing it would round large numbers and drop repeated names.
function indented(json) {
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, 40))}`;
  return json.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === "{" || token === "[") return (depth += 1), token + line();
    if (token === "}" || token === "]") return (depth -= 1), line() + token;
    if (token === ",") return token + line();
    return token === ":" ? ": " : token.trim();
  });
}

function rows(bytes, width) {
  return Array.from({length: Math.ceil(bytes.length / width)}, (_, i) => bytes.slice(i * width, (i + 1) * width));
}

export const toHex = (text) => rows(bytesOf(text), 16).map((row) => row.map(hexByte).join(" ")).join("\n");

export function fromHex(hex) {
  const digits = hex.replace(/\s+/g, "");
  if (/[^0-9a-f]/i.test(digits) || digits.length % 2) throw new Error("Hex needs two digits, 0 to f, for each byte.");
  return textOf((digits.match(/../g) ?? []).map((pair) => parseInt(pair, 16)));
}

function dump(text) {
  const width = innerWidth < 700 ? 8 : 16;
  return rows(bytesOf(text), width).map((row, i) => {
    const letters = row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    return `${(i * width).toString(16).padStart(4, "0")}  ${row.map(hexByte).join(" ").padEnd(3 * width)} ${letters}`;
  }).join("\n");
}

export const bestFormat = (text) => (isBinary(text) ? "Hex" : isJson(text) ? "JSON" : "Text");

export function formatted(text, format) {
  return format === "Hex" ? dump(text) : format === "JSON" && isJson(text) ? indented(text) : text;
}

export const number = (value) => (value == null ? "–" : Math.round(value).toLocaleString("en"));
export const counted = (count, noun) => `${number(count)} ${noun}${count === 1 ? "" : "s"}`;
export const clock = (date) => date.toLocaleTimeString("en-GB");

export function size(bytes) {
  if (bytes == null) return "–";
  const power = Math.min(Math.floor(Math.log2(bytes || 1) / 10), 4);
  return `${+(bytes / 1024 ** power).toFixed(1)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function duration(seconds) {
  if (seconds < 120) return `${seconds} s`;
  if (seconds >= 2 * 86400) return counted(Math.round(seconds / 86400), "day");
  const parts = [seconds / 3600, (seconds / 60) % 60, seconds % 60].map((part) => String(Math.floor(part)).padStart(2, "0"));
  return parts.join(":").replace(/^0(0:0?)?/, "");
}
