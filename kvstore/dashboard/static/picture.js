// The members on a circle, with the links between them.

import {h} from "./dom.js";
import {printable} from "./escapes.js";

export function roleOf(member, cluster) {
  if (!member.serves) return member.answers ? "not serving" : "no answer";
  return member.id && member.id === cluster.leader ? "leader" : member.learner ? "learner" : "follower";
}

export const toneOf = (role) => ({leader: "lead", "not serving": "warn", "no answer": "bad"})[role] ?? "ok";

// Keep the part of a long name in which it differs from the others, such as a host's number.
function shortName(text, texts, room) {
  const [name, ...names] = [text, ...texts].map((each) => [...each]); // never cut a character in two
  if (name.length <= room) return text;
  let shared = 0;
  while (shared < name.length && names.every((other) => other.at(-1 - shared) === name.at(-1 - shared))) shared += 1;
  const end = Math.max(name.length - shared, room - 1);
  const start = end - room + 1;
  return `${start ? "…" : ""}${name.slice(start + Boolean(start && shared), end).join("")}${shared ? "…" : ""}`;
}

// `cuts` lists the pairs of names whose link a fault has cut. They are drawn before the members notice.
export function picture(cluster, cuts = []) {
  const {members} = cluster;
  const count = members.length;
  const radius = count > 7 ? 29 : count > 4 ? 36 : 44;
  const places = new Map(members.map((member, i) => {
    const angle = 2 * Math.PI * (i / count) - (count === 2 ? Math.PI / 2 : 0);
    const distance = count === 1 ? 0 : 150 - radius;
    return [member.id || member.name, {member, x: distance * Math.sin(angle) * 1.15, y: -distance * Math.cos(angle)}];
  }));
  const heights = [...places.values()].map(({y}) => y);
  const [top, bottom] = [Math.min(...heights) - radius - 6, Math.max(...heights) + radius + 6];
  const link = ({ends, up}) => {
    const [a, b] = ends.map((end) => places.get(end));
    if (!a || !b) return null;
    const cut = up === false || cuts.some((pair) => pair.includes(a.member.name) && pair.includes(b.member.name));
    const state = cut ? "down" : up && a.member.answers && b.member.answers ? "up" : "unknown";
    return h("line.link", {class: state, x1: a.x, y1: a.y, x2: b.x, y2: b.y},
      h("title", `${a.member.name} – ${b.member.name}: ${state}`));
  };
  const node = ({member, x, y}) => {
    const role = roleOf(member, cluster);
    const label = shortName(printable(member.name), members.map(({name}) => printable(name)), Math.floor(radius / 4.8));
    return h("g.member", {class: toneOf(role), transform: `translate(${x} ${y})`},
      h("title", `${member.name}: ${role}`), h("circle", {r: radius}),
      h("text", {y: -1}, label), h("text.role", {y: 14}, role));
  };
  return h("svg.picture", {viewBox: `-180 ${top} 360 ${bottom - top}`, role: "img", "aria-label": `Members and links. ${cluster.summary}`},
    h("g", cluster.links.map(link)), [...places.values()].map(node));
}
