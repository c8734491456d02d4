// The agent's diagnosis, and the one count of its problems that every part of the UI shows.

import { connection, json, live } from "./api.js";
import { number, plural } from "./format.js";

const POLL_MS = 2000;
/** The agent ends some headlines with its own totals, which include problems that it does not list. */
const HEADLINE_TOTALS = / \((?:[\d,]+ (?:critical|warnings?)(?:, )?)+\)$/;

/** Counts as `remora status` does: causes and effects, and each subject once, at its worst level. */
function countProblems({ problems, omitted }) {
  const all = problems.flatMap((cause) => [cause, ...cause.effects]);
  const total = countSubjects(all);
  const critical = countSubjects(all.filter(({ level }) => level === "critical"));
  const isTruncated = omitted > 0 || problems.some((cause) => cause.omitted > 0);
  const warnings = total - critical;
  const levels = [critical > 0 && `${number(critical)} critical`, warnings > 0 && plural(warnings, "warning")];
  return total > 0 && {
    total: number(total) + (isTruncated ? "+" : ""),
    summary: `${isTruncated ? "At least " : ""}${plural(total, "problem")}: ${levels.filter(Boolean).join(", ")}`,
  };
}

const countSubjects = (problems) => new Set(problems.map(({ kind, name }) => `${kind} ${name}`)).size;

async function load(path) {
  const report = await json("GET", path);
  return { ...report, headline: report.headline.replace(HEADLINE_TOTALS, ""), count: countProblems(report) };
}

/** @returns {import("./api.js").Entry} `/status/problems`, with a `count` if there are any. */
export const diagnose = () => live("/status/problems", connection.updated, { every: POLL_MS, load });
