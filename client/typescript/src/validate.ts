// Validates arguments at run time, because JavaScript callers have no type checker.

import { QueueBoxError } from "./errors.js";

/** Returns a description of the problem, or undefined if the value is valid. */
export type Rule = (value: unknown) => string | undefined;

export function invalid(name: string, problem: string): QueueBoxError {
  const field = name.replace(/(?<=[a-z])[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
  return new QueueBoxError({
    code: "INVALID_ARGUMENT",
    reason: "INVALID_ARGUMENT",
    metadata: { field },
    message: `${name} ${problem}`,
  });
}

export function check(name: string, value: unknown, rule: Rule): void {
  const problem = rule(value);
  if (problem) throw invalid(name, problem);
}

/** Rejects unknown option names and invalid values. An undefined value selects the default. */
export function checkOptions<T extends object>(
  options: T,
  rules: Record<keyof T, Rule>,
  prefix = "",
): void {
  check(`${prefix}options`, options, object);
  for (const [name, value] of Object.entries(options)) {
    if (!Object.hasOwn(rules, name)) {
      throw invalid(prefix + name, `is not an option; use one of ${Object.keys(rules).join(", ")}`);
    }
    if (value !== undefined) check(prefix + name, value, rules[name as keyof T]);
  }
}

/** Creates a rule. Its error shows only numbers, because other values can be confidential. */
export function rule(expected: string, test: (value: unknown) => boolean): Rule {
  return (value) => {
    if (test(value)) return undefined;
    return `must be ${expected} (got ${typeof value === "number" || value === null ? value : typeof value})`;
  };
}

export const maxInt32 = 2 ** 31 - 1;
const tenYearsMs = 3650 * 24 * 3600 * 1000;

export const integer = (min: number, max = maxInt32): Rule =>
  rule(`an integer from ${min} to ${max}`, (v) => Number.isInteger(v) && inRange(v, min, max));
export const milliseconds = (min: number, max = tenYearsMs): Rule =>
  rule(`from ${min} to ${max} milliseconds`, (v) => inRange(v, min, max));
export const having = (expected: string, ...properties: string[]): Rule =>
  rule(expected, (v) => properties.every((property) => property in Object(v)));

export const anything: Rule = () => undefined;
export const array = rule("an array", Array.isArray);
export const boolean = rule("a boolean", (v) => typeof v === "boolean");
export const callable = rule("a function", (v) => typeof v === "function");
export const object = rule("an object", (v) => isKind(v, "Object"));
export const date = rule("a valid Date", (v) => isKind(v, "Date") && !Number.isNaN(Number(v)));
export const signal = having("an AbortSignal", "aborted", "addEventListener");
export const queue = having("a queue or a task", "queueName", "enqueue");
export const text = rule("a string of valid Unicode without NUL", isText);
export const name = rule("a non-empty string of valid Unicode", (v) => isText(v) && v !== "");
export const identifier = rule(
  "a name of up to 64 letters, digits and underscores",
  (v) => typeof v === "string" && /^\w{1,64}$/.test(v),
);
export const textMap = rule(
  "an object whose keys and values are strings of valid Unicode without NUL",
  (v) =>
    isKind(v, "Object") &&
    Object.entries(v as object)
      .flat()
      .every(isText),
);

function inRange(value: unknown, min: number, max: number): boolean {
  return typeof value === "number" && value >= min && value <= max;
}

function isText(value: unknown): boolean {
  return typeof value === "string" && value.isWellFormed() && !value.includes("\0");
}

/** Unlike instanceof, this check also works across VM contexts, which some test runners use. */
export function isKind(value: unknown, kind: string): boolean {
  return Object.prototype.toString.call(value) === `[object ${kind}]`;
}
